//! Keys and TLS work with other implementations: `apt-get install gnutls-bin openssl`.
//!
//! The other tests of keys are in `tests/cluster/keys.rs` of the library.

mod leaks;

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use lab::keys::{secret, with_keys};
use lab::waits::poll;
use lab::{BOUND, Cluster, Transport, within};
use raft_cluster::{Config, Mailbox, Pid, SecretKey, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

fn start(config: &Config, pid: Pid) -> (Mailbox, Server) {
    Server::builder(config, pid).secret_key(secret(pid)).start().unwrap()
}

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
    let mut client = Command::new("gnutls-cli")
        .args(["--priority", "NORMAL:-CTYPE-ALL:+CTYPE-CLI-RAWPK:+CTYPE-SRV-RAWPK"])
        .args(["--rawpkkeyfile", "secret", "--rawpkfile", "public"])
        .args(["--no-ca-verification", "--logfile", "log", url.strip_prefix("tcp://").unwrap()])
        .current_dir(&directory)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut received, mut first) = (client.stdout.take().unwrap(), [0]);
    let read = within(BOUND, "the handshake to end", || received.read(&mut first)).unwrap();
    client.kill().unwrap();
    client.wait().unwrap();
    first[..read] == *b"+"
}

#[test]
fn gnutls_connects_only_with_a_listed_key() {
    let config = with_keys(&Cluster::new(2, Transport::Tcp).config);
    let (_mailbox, server) = start(&config, ONE);
    let url = config.url(ONE).unwrap();
    assert!(is_confirmed(url, &secret(TWO)));
    assert!(!is_confirmed(url, &SecretKey::generate().unwrap()));
    poll("the rejection", || server.stats().rejections.stranger, |count| *count == 1);
    server.abort();
}

#[test]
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
