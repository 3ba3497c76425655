//! Measures the peak memory of the process, so no other test may share this program.

#![cfg(target_os = "linux")]

use std::fs;
use std::time::Duration;

use raft_cluster::testing::Network;
use raft_cluster::{Config, Envelope, Loss, Pid};

/// Unpacked for each peer, these messages would take about 300 MiB.
#[test]
fn a_stop_counts_undelivered_broadcasts_without_unpacking_them() {
    const PEERS: u16 = 19;
    const MESSAGES: u64 = 200_000;
    let network = Network::new(1);
    let (mailbox, server) = network.start(&Config::local(PEERS + 1), Pid::new(1)).unwrap();
    for _ in 0..MESSAGES {
        mailbox.outbox.send(Envelope::broadcast("tiny")).unwrap();
    }

    let before = peak_mebibytes();
    server.drain(Duration::ZERO);
    let report = server.shutdown().unwrap_err().report;
    let growth = peak_mebibytes() - before;
    assert!(growth < 30, "the stop took {growth} MiB");

    let peer = &report.peers[0];
    let undelivered = peer.undelivered().count() as u64;
    assert!(undelivered > 0);
    let counts_them =
        |loss: &&Loss| matches!(loss, Loss::Unacknowledged { count, .. } if *count == undelivered);
    assert_eq!(report.losses.iter().filter(counts_them).count(), usize::from(PEERS));
}

fn peak_mebibytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let kibibytes: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kibibytes / 1024
}
