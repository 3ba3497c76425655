//! Bounded resources.

use raft_replica::{LogPosition, ProposeError};

use super::*;
use crate::support::{Cluster, wait_for_status};

/// "Snapshots keep the log from growing, even if commands come one at a time."
///
/// A command of one byte takes about 400 bytes in the log, so 200 of them must not count as less
/// than 64 KiB.
#[test]
fn single_commands_count_with_the_memory_that_they_take() {
    let cluster = Cluster::new(1);
    let server = cluster.builder(1).snapshot_after(64 << 10).start(Sum::default()).unwrap();
    for _ in 0..200 {
        server.propose(&vec![1]).unwrap();
    }
    wait_for_status(&server, |status| status.snapshot > LogPosition::default());
}

/// "Commands that arrive faster than the cluster can handle them wait in their server, and fail
/// with `Busy` once 262,144 commands or 128 MiB are waiting there."
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_server_is_busy_once_262144_commands_are_waiting() {
    let without_majority = Cluster::new(3);
    let server = without_majority.start(1).unwrap();
    for _ in 0..262_144 {
        drop(server.submit(&vec![1]).unwrap());
    }
    assert!(matches!(server.submit(&vec![1]), Err(ProposeError::Busy)));
}
