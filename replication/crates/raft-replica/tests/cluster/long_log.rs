//! A backup with a base can contain far more entries than a running server keeps in memory.

use std::fs::{self, File};

use raft_replica::admin::Client;
use raft_replica::backup::{self, RestoreOptions};
use raft_replica::{Bytes, Entry, LogPosition, Pid, Replica, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::Cluster;

const MIB: u64 = 1 << 20;

/// Adds the lengths of its commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Lengths(u64);

impl StateMachine for Lengths {
    type Command = Bytes;
    type Response = u64;

    fn apply(&mut self, command: Bytes, _: &Entry) -> u64 {
        self.0 += command.len() as u64;
        self.0
    }
}

fn start(cluster: &Cluster, pid: u32) -> Replica<Lengths> {
    cluster.builder(pid).start(Lengths::default()).unwrap()
}

#[test]
#[ignore = "writes over 1 GiB"]
fn a_cluster_starts_from_a_restored_log_of_256_mib() {
    let old = Cluster::new(1);
    let server = start(&old, 1);
    let client = Client::new(old.data(1)).timeout(harness::BOUND);
    let mut latest = old.site.path("first.backup");
    server.backup(File::create_new(&latest).unwrap()).unwrap();
    let command = Bytes::from(vec![1; 1 << 20]);
    // The whole history would barely hold these commands, so the second backup continues the first.
    for (name, commands) in [("second.backup", 200), ("third.backup", 57)] {
        for _ in 0..commands {
            server.propose(&command.clone()).unwrap();
        }
        server.snapshot().unwrap();
        let base = File::open(&latest).unwrap();
        latest = old.site.path(name);
        client.backup_with_base(base, File::create_new(&latest).unwrap()).unwrap();
    }
    drop(server);
    fs::remove_dir_all(old.data(1)).unwrap();
    let mistake = backup::commands(File::open(&latest).unwrap()).unwrap().last().unwrap().unwrap();

    let new = Cluster::new(3);
    let options = RestoreOptions::new().before(mistake.index);
    let file = File::open(&latest).unwrap();
    let restore = options.prepare(file, &new.data(1), &new.config, Pid::new(1)).unwrap();
    assert_eq!(restore.commit().unwrap().snapshot, LogPosition::default());
    let servers = [1, 2, 3].map(|pid| start(&new, pid));
    assert_eq!(servers[2].propose(&Bytes::new()).unwrap(), 256 * MIB);
    let after_first_snapshot = servers[0].backup(std::io::sink()).unwrap();
    assert!(after_first_snapshot.size < MIB, "{after_first_snapshot:?}");
}
