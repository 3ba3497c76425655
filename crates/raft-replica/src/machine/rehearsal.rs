//! Sums up how a program responds to the commands of a backup.

use std::sync::Arc;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Counts the commands that a server replays from a restored backup, and computes a checksum of their responses.
///
/// Two programs that reach the same checksum for a backup have responded alike to each of its commands. Clones share the
/// result, which is complete once a [read](crate::Replica::read) succeeds.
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
/// println!("{} commands, checksum {:x}", rehearsal.commands(), rehearsal.checksum());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Rehearsal(Arc<Mutex<Tally>>);

#[derive(Debug, Default)]
struct Tally {
    commands: u64,
    checksum: u64,
}

impl Rehearsal {
    /// Returns a rehearsal without any commands. Pass it to [`Builder::rehearsal`](crate::Builder::rehearsal).
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns how many commands were applied. Retries and refused commands do not count.
    pub fn commands(&self) -> u64 {
        self.0.lock().commands
    }

    /// Returns a checksum of the encoded responses to these commands, in their order.
    pub fn checksum(&self) -> u64 {
        self.0.lock().checksum
    }

    pub(super) fn add_response(&self, response: &[u8]) {
        let mut tally = self.0.lock();
        tally.commands += 1;
        tally.checksum = xxh3_64_with_seed(response, tally.checksum);
    }
}
