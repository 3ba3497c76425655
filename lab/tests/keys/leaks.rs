//! Servers with keys leave no threads and no open files.

use std::fs;

use lab::keys::with_keys;
use lab::waits::poll;
use lab::{Cluster, Transport, await_all_up, shut_down};

use crate::start;

/// Returns the number of entries in a folder of `/proc/self`.
fn count(folder: &str) -> usize {
    fs::read_dir(format!("/proc/self/{folder}")).unwrap().count()
}

fn start_and_end() {
    for transport in [Transport::Tcp, Transport::Ipc] {
        let cluster = Cluster::new(3, transport);
        let config = with_keys(&cluster.config);
        let servers: Vec<_> = config.pids().iter().map(|pid| start(&config, *pid)).collect();
        servers.iter().for_each(|(_, server)| await_all_up(server));
        servers.into_iter().for_each(|(_, server)| drop(shut_down(server)));
    }
}

/// The tests run one after the other, so no other test changes the counts.
#[test]
fn ended_servers_leave_no_threads_and_no_files() {
    start_and_end();
    let (threads, files) = (count("task"), count("fd"));
    (0..3).for_each(|_| start_and_end());
    // The kernel lists a thread for a moment after it was joined.
    poll("threads to be gone", || count("task"), |left| *left <= threads);
    assert!(count("fd") <= files, "{files} files became {}", count("fd"));
}
