//! Real servers and restores take their secrets from the operating system, which the simulation
//! replaces.

use std::path::Path;

use raft_cluster::{Config, Pid};
use serde::{Deserialize, Serialize};

use crate::backup::{self, Reader};
use crate::secret::Secret;
use crate::{Entry, Replica, StateMachine};

const PID: Pid = Pid::new(1);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Lottery {
    seeds: Vec<u64>,
}

impl StateMachine for Lottery {
    type Command = ();
    type Response = Vec<u64>;

    fn apply(&mut self, (): (), entry: &Entry) -> Vec<u64> {
        self.seeds.push(entry.seed);
        self.seeds.clone()
    }
}

/// What a server knows after it has applied one more command.
struct Run {
    seeds: Vec<u64>,
    secret: Secret,
    backup: Vec<u8>,
}

fn run(directory: &Path, from: Option<&Run>) -> Run {
    let config = Config::local(1);
    if let Some(earlier) = from {
        backup::restore(&earlier.backup[..], directory, &config, PID).unwrap();
    }
    let server = Replica::builder(&config, PID, directory).start(Lottery::default()).unwrap();
    let seeds = server.propose(&()).unwrap();
    let mut backup = Vec::new();
    server.backup(&mut backup).unwrap();
    let secret = Reader::new(&backup[..]).unwrap().manifest().membership.secret;
    Run { seeds, secret, backup }
}

#[test]
fn each_cluster_generates_its_own_secret_and_replays_a_backup_with_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let original = run(&folder.path().join("original"), None);
    let unrelated = run(&folder.path().join("unrelated"), None);
    assert_ne!(original.secret, unrelated.secret);

    let restored = run(&folder.path().join("restored"), Some(&original));
    let sibling = run(&folder.path().join("sibling"), Some(&original));
    assert_ne!(restored.secret, original.secret);
    assert_ne!(restored.secret, sibling.secret);
    assert_eq!(restored.seeds[0], original.seeds[0]);
    assert_eq!(sibling.seeds[0], original.seeds[0]);
}
