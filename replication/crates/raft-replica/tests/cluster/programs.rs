//! The types, deadlines and versions of a program reach the server.

use std::path::Path;
use std::time::{Duration, SystemTime};

use harness::BOUND;
use raft_replica::{Entry, Pid, ProposeError, StartError, StateMachine};
use serde::{Deserialize, Serialize};

use crate::directories::contents;
use crate::support::Cluster;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Alarm<const VERSION: u32>(Option<SystemTime>);

#[derive(Serialize, Deserialize)]
enum Command {
    /// `Some(None)` does not survive encoding.
    Set(Option<Option<Duration>>),
    /// Came with version 1.
    Cancel,
}

impl<const VERSION: u32> StateMachine for Alarm<VERSION> {
    type Command = Command;
    /// Whether an alarm was replaced. `Some(())` does not survive encoding.
    type Response = Option<()>;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Command, entry: &Entry) -> Option<()> {
        let replaced = match command {
            Command::Set(delay) => self.0.replace(entry.time + delay??),
            Command::Cancel => self.0.take(),
        };
        replaced.map(|_| ())
    }

    fn required_version(command: &Command) -> u32 {
        matches!(command, Command::Cancel).into()
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.0
    }

    fn on_deadline(&mut self, _: &Entry) {
        self.0 = None;
    }
}

#[test]
fn values_that_do_not_survive_encoding_are_errors() {
    let cluster = Cluster::new(1);
    let server = cluster.builder(1).start(Alarm::<1>(None)).unwrap();
    let refused = server.propose(&Command::Set(Some(None)));
    assert!(matches!(refused, Err(ProposeError::InvalidCommand(_))));
    server.propose(&Command::Set(Some(Some(BOUND)))).unwrap();
    assert!(matches!(server.propose(&Command::Cancel), Err(ProposeError::InvalidResponse(_))));
    assert_eq!(server.read(|alarm| alarm.0), Ok(None));
}

#[test]
fn a_deadline_wakes_a_waiter() {
    let cluster = Cluster::new(2);
    let [one, two] = [1, 2].map(|pid| cluster.builder(pid).start(Alarm::<0>(None)).unwrap());
    one.propose(&Command::Set(Some(Some(Duration::from_millis(200))))).unwrap();
    two.wait_for(BOUND, |alarm| alarm.0.is_none().then_some(())).unwrap();
}

#[test]
fn a_new_command_waits_for_the_upgrade_and_then_forbids_a_rollback() {
    let cluster = Cluster::new(2);
    let start_old = || cluster.builder(2).start(Alarm::<0>(None));
    let start_new = |pid| cluster.builder(pid).start(Alarm::<1>(None)).unwrap();
    let one = start_new(1);
    let two = start_old().unwrap();
    let refused = one.propose(&Command::Cancel);
    assert!(matches!(refused, Err(ProposeError::NotUpgraded(pids)) if pids == [Pid::new(2)]));
    drop(two);
    let two = start_new(2);
    // The second command shows in the log that the first one is committed.
    two.propose(&Command::Cancel).unwrap();
    two.propose(&Command::Cancel).unwrap();
    drop(two);
    let before = data(&cluster.data(2));
    let Err(StartError::Incompatible { reason, .. }) = start_old() else {
        panic!("it has started")
    };
    assert!(reason.contains("start a program of version 1 or later"), "{reason}");
    assert!(data(&cluster.data(2)) == before);
    start_new(2).propose(&Command::Cancel).unwrap();
}

/// Returns the files without the notes and the empty spare segment. Opening a directory renews
/// these.
fn data(directory: &Path) -> Vec<Vec<u8>> {
    /// An empty segment contains only its size, in its first bytes.
    const SIZE_RECORD: usize = 32;
    let mut files = contents(directory);
    files.retain(|path, _| !path.to_string_lossy().ends_with("notes"));
    let has_content = |bytes: &Vec<u8>| bytes.iter().skip(SIZE_RECORD).any(|byte| *byte != 0);
    files.into_values().filter(has_content).collect()
}
