//! Records how a program reacts to the commands of a backup, so that two releases can be compared.

use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// Records the responses and the deadlines of a server that replays a restored backup.
///
/// To find out whether a new release behaves like the old one, let each replay the same backup, and
/// compare the records and the [checksums of the states](crate::Replica::state_checksums).
/// `raftctl rehearse` does that for programs on `raft-service`.
///
/// All clones of a `Rehearsal` share the same record. The record is complete once a
/// [read](crate::Replica::read) on the replaying server succeeds, because a read waits until the
/// whole backup has been applied.
///
/// ```no_run
/// use raft_replica::backup::{self, Rehearsal};
/// use raft_replica::{Config, Pid, Replica, StateMachine};
///
/// # fn example(machine: impl StateMachine) -> Result<(), Box<dyn std::error::Error>> {
/// let config = Config::local(1);
/// let file = std::fs::File::open("orders.backup")?;
/// backup::restore(file, "copy".as_ref(), &config, Pid::new(1))?;
///
/// let rehearsal = Rehearsal::new();
/// let copy = Replica::builder(&config, Pid::new(1), "copy").rehearsal(&rehearsal).start(machine)?;
/// copy.read(|_| ())?;
/// for (index, checksum) in rehearsal.responses() {
///     println!("command {index}: {checksum:016x}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Rehearsal(Arc<Mutex<Record>>);

#[derive(Debug, Default)]
struct Record {
    responses: Vec<(u64, u64)>,
    deadlines: Vec<(u64, Option<SystemTime>)>,
}

impl Rehearsal {
    /// Returns a rehearsal with an empty record. Pass it to
    /// [`Builder::rehearsal`](crate::Builder::rehearsal).
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the [`Entry::index`](crate::Entry::index) of each applied command, with a checksum
    /// of its response. Retries and refused commands are left out, because they never reach
    /// `apply`.
    pub fn responses(&self) -> Vec<(u64, u64)> {
        self.0.lock().responses.clone()
    }

    /// Returns each change in the result of [`deadline`](crate::StateMachine::deadline), with the
    /// `Entry::index` of the first entry for which the new deadline was in effect.
    ///
    /// Comparing these changes reveals a wrongly computed deadline even if the final state shows no
    /// trace of it. For example, a release may give a job too short a lease, but the lease
    /// disappears from the state when the job finishes.
    pub fn deadlines(&self) -> Vec<(u64, Option<SystemTime>)> {
        self.0.lock().deadlines.clone()
    }

    pub(super) fn add_response(&self, index: u64, response: &[u8]) {
        self.0.lock().responses.push((index, xxh3_64(response)));
    }

    pub(super) fn add_deadline(&self, index: u64, deadline: Option<SystemTime>) {
        let deadlines = &mut self.0.lock().deadlines;
        let previous = deadlines.last().and_then(|&(_, previous)| previous);
        if deadline != previous {
            deadlines.push((index, deadline));
        }
    }
}
