//! A deep state does not overflow the stacks of real threads, and the check of snapshots can be
//! turned off.

use std::collections::BTreeMap;
use std::io::{self, Read};

use raft_replica::{Entry, Snapshot, SnapshotError, State, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::Cluster;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Folder {
    children: BTreeMap<String, Folder>,
}

impl StateMachine for Folder {
    /// Creates a path with this many levels.
    type Command = usize;
    type Response = ();

    fn apply(&mut self, levels: usize, _: &Entry) {
        let mut folder = self;
        for _ in 0..levels {
            folder = folder.children.entry("a".into()).or_default();
        }
    }
}

impl Folder {
    fn levels(&self) -> usize {
        std::iter::successors(Some(self), |folder| folder.children.get("a")).count() - 1
    }
}

#[test]
fn a_deep_state_survives_its_snapshot_a_shutdown_and_a_restart() {
    let cluster = Cluster::new(1);
    let start = || cluster.builder(1).start(Folder::default()).unwrap();
    let mut server = start();
    for (levels, fits) in [(511, true), (512, false), (20_000, false)] {
        server.propose(&levels).unwrap();
        match server.snapshot() {
            Ok(_) => assert!(fits),
            Err(error) => assert!(!fits && error.to_string().contains("nests deeper"), "{error}"),
        }
        assert_eq!(server.shutdown().failure, None);
        server = start();
        assert_eq!(server.read(Folder::levels), Ok(levels));
    }
}

/// A state machine whose check panics.
struct Picky;

impl StateMachine for Picky {
    type Command = ();
    type Response = ();

    fn apply(&mut self, (): (), _: &Entry) {}
}

impl State for Picky {
    fn snapshot(&self) -> Snapshot {
        let snapshot = Snapshot::new(|file| file.write_all(b"state"));
        snapshot.with_check(|file| panic!("rejects {}", io::read_to_string(file)?))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_check_of_a_custom_state_runs_unless_the_builder_turns_it_off() {
    let cluster = Cluster::new(1);
    let server = cluster.builder(1).start(Picky).unwrap();
    server.propose(&()).unwrap();
    let cause = "the state cannot be read back: the application has panicked: rejects state";
    assert_eq!(server.snapshot(), Err(SnapshotError::Failed(cause.into())));
    drop(server);

    let server = cluster.builder(1).skip_snapshot_check().start(Picky).unwrap();
    server.propose(&()).unwrap();
    server.snapshot().unwrap();
}
