//! After an upgrade.

use raft_replica::{Entry, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::Cluster;

/// A release of `Sum` that adds twice as much.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Doubled(u64);

impl StateMachine for Doubled {
    type Command = Vec<u8>;
    type Response = u64;

    fn apply(&mut self, command: Vec<u8>, _: &Entry) -> u64 {
        self.0 += 2 * u64::from(command[0]);
        self.0
    }
}

/// "A server that restarts applies the commands since its last snapshot again, so a changed `apply`
/// would change their results." The upgrade procedure begins with a snapshot, which protects all
/// earlier commands.
#[test]
fn a_new_release_applies_only_the_commands_after_the_last_snapshot_again() {
    let cluster = Cluster::new(1);
    let old = cluster.start(1).unwrap();
    old.propose(&vec![100]).unwrap();
    old.snapshot().unwrap();
    assert_eq!(old.propose(&vec![1]).unwrap(), 101);
    drop(old);

    let new = cluster.builder(1).start(Doubled::default()).unwrap();
    assert_eq!(new.read(|sum| sum.0).unwrap(), 102);
}
