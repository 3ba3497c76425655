//! Keys and TLS work with other implementations: `apt-get install gnutls-bin openssl`.
//!
//! The other tests of keys are in `tests/cluster/keys.rs` of the library.

use std::fs;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

use harness::{BOUND, Process, free_address, poll};
use lab::servers::{ONE, Servers, THREE, TWO, secret_key};
use lab::waits::await_all_up;
use raft_cluster::{Config, SecretKey};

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
fn gnutls_connects_only_with_a_listed_key() {
    let servers = Servers::on_loopback(2).with_keys();
    let (_mailbox, server) = servers.start(ONE).unwrap();
    let url = servers.url(ONE);
    assert!(is_confirmed(url, &secret_key(TWO)));
    assert!(!is_confirmed(url, &SecretKey::generate().unwrap()));
    poll("the rejection", || server.stats().rejections.unlisted_key, |count| *count == 1);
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

/// The tests run one after the other, so no other test changes the counts.
#[test]
fn ended_servers_leave_no_threads_and_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let ipc = format!("ipc://{}/socket", directory.path().display());
    let named = Config::local(1).url(ONE).unwrap().replace("127.0.0.1", "localhost");
    let servers = Servers::at([free_address().to_string(), ipc, named]).with_keys();
    let start_and_end = || {
        let running = [ONE, TWO, THREE].map(|pid| servers.start(pid).unwrap());
        for (_, server) in &running {
            await_all_up(server);
        }
        for (_, server) in running {
            drop(server.shutdown());
        }
    };
    let count = |kind| fs::read_dir(format!("/proc/self/{kind}")).unwrap().count();
    start_and_end();
    let threads = count("task");
    let files = count("fd");
    for _ in 0..3 {
        start_and_end();
    }
    // The kernel lists a thread for a moment after it was joined.
    poll("threads to be gone", || count("task"), |left| *left <= threads);
    assert!(count("fd") <= files, "{files} files became {}", count("fd"));
}
