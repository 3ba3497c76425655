//! A state machine that responds differently on one server is found.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::entry::Entry;
use crate::machine::{Snapshot, StateMachine};
use crate::testing::cluster::Cluster;
use crate::testing::explore::small_log;

/// The command to which one server responds differently.
const TRICKY: &[u8] = b"tricky";

/// Responds with the command, except for one of them on some servers.
#[derive(Debug)]
struct Echo {
    is_odd: bool,
}

impl StateMachine for Echo {
    fn apply(&mut self, entry: &Entry) -> Bytes {
        let is_wrong = self.is_odd && entry.command == TRICKY;
        if is_wrong { Bytes::new() } else { entry.command.clone() }
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// Starts three servers. The last one is odd.
fn cluster(seed: u64) -> Cluster<Echo> {
    let mut started = 0;
    Cluster::with_settings(3, seed, small_log(), move || {
        started += 1;
        Echo { is_odd: started == 3 }
    })
}

/// Returns the servers that differ, according to each server.
fn differing(cluster: &Cluster<Echo>) -> Vec<Vec<u32>> {
    let status = cluster.pids().into_iter().filter_map(|pid| cluster.status(pid));
    let pids = status.map(|status| status.differing.into_iter().map(Pid::as_u32).collect());
    pids.collect()
}

#[test]
pub(crate) fn an_odd_server_is_named_after_a_single_command() {
    let mut cluster = cluster(1);
    let harmless = cluster.propose(Pid::new(1), "harmless");
    assert!(cluster.wait(harmless).is_some());
    cluster.run(Duration::from_secs(15));
    assert_eq!(differing(&cluster), [[]; 3] as [[u32; 0]; 3]);
    let tricky = cluster.propose(Pid::new(1), TRICKY);
    assert!(cluster.wait(tricky).is_some());
    cluster.run(Duration::from_secs(6));
    assert_eq!(differing(&cluster), [[3]; 3]);
}
