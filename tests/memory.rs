//! Measures the peak memory of the process, so no other test may share this program.

#![cfg(target_os = "linux")]

use std::process;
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

    server.drain(Duration::ZERO);
    let report = server.shutdown().unwrap_err().report;
    let peak = harness::status_field(process::id(), "VmHWM").unwrap() / 1_024;
    assert!(peak < 100, "the process took {peak} MiB");

    let peer = &report.peers[0];
    let undelivered = peer.undelivered().count() as u64;
    assert!(undelivered > 0);
    let counts_them =
        |loss: &&Loss| matches!(loss, Loss::Unacknowledged { count, .. } if *count == undelivered);
    assert_eq!(report.losses.iter().filter(counts_them).count(), usize::from(PEERS));
}
