//! Keys and TLS work with other implementations: GnuTLS and OpenSSL.

use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::{BOUND, Process, poll};
use raft_cluster::SecretKey;

use crate::support::{Cluster, ONE, TWO};

/// Runs OpenSSL in a directory, and returns its output.
fn openssl(directory: &Path, arguments: &str) -> Vec<u8> {
    let mut command = Command::new("openssl");
    let output = command.args(arguments.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// Connects with GnuTLS and this key. Returns whether the server confirms the key.
fn is_confirmed(url: &str, key: &SecretKey) -> bool {
    let directory = tempfile::tempdir().unwrap();
    key.save(directory.path().join("secret")).unwrap();
    openssl(directory.path(), "pkey -in secret -pubout -out public");
    let (mut received, output) = UnixStream::pair().unwrap();
    received.set_read_timeout(Some(BOUND)).unwrap();
    let _client = Process::spawn(
        Command::new("gnutls-cli")
            .args(["--priority", "NORMAL:-CTYPE-ALL:+CTYPE-CLI-RAWPK:+CTYPE-SRV-RAWPK"])
            .args(["--rawpkkeyfile", "secret", "--rawpkfile", "public"])
            .args(["--no-ca-verification", "--logfile", "log", url])
            .current_dir(&directory)
            .stdin(Stdio::piped())
            .stdout(OwnedFd::from(output)),
    );
    let mut first = [0];
    let read = received.read(&mut first).unwrap();
    first[..read] == *b"+"
}

#[test]
#[ignore = "needs gnutls-cli and openssl; `.ci/run` runs it"]
fn gnutls_connects_only_with_a_listed_key() {
    let cluster = Cluster::over_tcp(2).with_keys();
    let (_mailbox, server) = cluster.start(ONE);
    let url = cluster.url(ONE).trim_start_matches("tcp://");
    assert!(is_confirmed(url, cluster.secret_key(TWO)));
    assert!(!is_confirmed(url, &SecretKey::generate().unwrap()));
    poll("the rejection", || server.stats().rejections.unlisted_key, |count| *count == 1);
    server.abort();
}

#[test]
#[ignore = "needs openssl; `.ci/run` runs it"]
fn openssl_and_the_library_read_each_others_keys() {
    let directory = tempfile::tempdir().unwrap();
    SecretKey::generate().unwrap().save(directory.path().join("ours")).unwrap();
    openssl(directory.path(), "genpkey -algorithm ed25519 -out theirs");
    for file in ["ours", "theirs"] {
        let public = openssl(directory.path(), &format!("pkey -in {file} -pubout -outform DER"));
        let key = SecretKey::load(directory.path().join(file)).unwrap();
        assert!(public.ends_with(key.public_key().as_bytes()), "{file}");
    }
}
