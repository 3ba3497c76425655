//! Counts the threads and open files of the process, so no other test may share this program.

#![cfg(target_os = "linux")]

use std::fs;

use harness::{free_address, poll};
use raft_cluster::{Config, PeerState, Pid, SecretKey, Server, ServerEntry};

#[test]
fn ended_servers_with_keys_leave_no_threads_and_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let numeric = free_address().to_string();
    let ipc = format!("ipc://{}/socket", directory.path().display());
    let named = Config::local(1).url(Pid::new(1)).unwrap().replace("127.0.0.1", "localhost");
    let mut builder = Config::builder();
    let mut keys = Vec::new();
    for (pid, url) in (1..).map(Pid::new).zip([numeric, ipc, named]) {
        let key = SecretKey::generate().unwrap();
        builder = builder.entry(ServerEntry::new(pid, url).public_key(key.public_key()));
        keys.push(key);
    }
    let config = builder.build().unwrap();

    // The first run may start threads and open files that last as long as the process.
    connect_and_shut_down(&config, &keys);
    let threads = count("task");
    let files = count("fd");
    for _ in 0..3 {
        connect_and_shut_down(&config, &keys);
    }
    // A shutdown does not wait for running lookups and attempts to connect, which hold both.
    poll("threads to be gone", || count("task"), |left| *left <= threads);
    poll("files to be closed", || count("fd"), |left| *left <= files);
}

fn connect_and_shut_down(config: &Config, keys: &[SecretKey]) {
    let mut running = Vec::new();
    for (&pid, key) in config.pids().iter().zip(keys) {
        let builder = Server::builder(config, pid).secret_key(key.clone());
        running.push(builder.start().unwrap());
    }
    for (_, server) in &running {
        let peers = || server.stats().peers;
        poll("all peers", peers, |peers| peers.iter().all(|peer| peer.state == PeerState::Up));
    }
    for (_, server) in running {
        drop(server.shutdown());
    }
}

fn count(kind: &str) -> usize {
    fs::read_dir(format!("/proc/self/{kind}")).unwrap().count()
}
