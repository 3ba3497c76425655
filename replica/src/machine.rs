//! The trait that users implement, and the code that applies entries to it.

mod applier;
mod checksum;
mod responses;
mod sessions;
mod shared;
mod snapshot;

use std::io::{self, Read};
use std::time::SystemTime;

use bytes::Bytes;

pub(crate) use applier::{Applied, Applier, MachineError, Outcome};
pub(crate) use checksum::{Checksum, Checksums};
pub(crate) use sessions::Sessions;
pub(crate) use shared::{SharedMachine, Unreadable, assert_outside};
pub use snapshot::Snapshot;
pub(crate) use snapshot::{CapturedSnapshot, StoredSnapshot};

/// The state of a service, and how commands change it.
///
/// Each server has a copy, and applies the same commands in the same order.
///
/// ```
/// use raft_replica::{Bytes, Entry, Snapshot, StateMachine};
///
/// #[derive(Clone, Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     fn apply(&mut self, entry: &Entry) -> Bytes {
///         self.0 += u64::from(entry.command[0]);
///         self.0.to_string().into()
///     }
///
///     fn snapshot(&self) -> Snapshot {
///         let count = self.0;
///         Snapshot::new(move |file| file.write_all(&count.to_le_bytes()))
///     }
///
///     fn restore(&mut self, file: &mut dyn std::io::Read) -> std::io::Result<()> {
///         let mut count = [0; 8];
///         file.read_exact(&mut count)?;
///         self.0 = u64::from_le_bytes(count);
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: Send + Sync + 'static {
    /// Applies a committed command. The server that proposed it gets the response.
    ///
    /// This must be deterministic: the result may depend only on the state and the entry. Take the time
    /// from [`Entry::time`] and random numbers from [`Entry::seed`]. The order of a `HashMap` differs
    /// between servers, so a response must not depend on it.
    ///
    /// The servers compare checksums of their responses every few seconds, and report an
    /// [`Event::Divergence`](crate::Event::Divergence). They do not compare the states. So a difference is
    /// found when a response shows it: return what the command has changed, rather than nothing.
    ///
    /// A new version of the service must apply old commands as before, since a server applies the end of
    /// its log again after a restart. It also shares the log with servers of the old version during an
    /// upgrade. So introduce new behaviour as new commands, and propose them once all servers are upgraded.
    ///
    /// To reject a command, respond with an error of your own. A panic stops the server, and its next
    /// process panics at the same entry.
    fn apply(&mut self, entry: &Entry) -> Bytes;

    /// Captures the state. Another thread writes it to a file later.
    ///
    /// No command is applied until this returns, so it must be quick. Keep the parts of a large state in
    /// `Arc`s, and clone these.
    fn snapshot(&self) -> Snapshot;

    /// Replaces the state by that of a snapshot. The reader is buffered.
    ///
    /// # Errors
    ///
    /// If the file cannot be read or decoded. The server stops then.
    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()>;
}

/// A committed command, as [`StateMachine::apply`] receives it.
///
/// All fields are the same on all servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position in the log. It grows with each entry, but not always by one.
    pub index: u64,
    /// The command, as it was proposed.
    ///
    /// It shares a buffer with other commands. To keep a small part for long, copy it.
    pub command: Bytes,
    /// The time at which the leader appended the entry. Use it instead of [`SystemTime::now`].
    ///
    /// It never goes back, and it advances with the leader's monotonic clock. It jumps forward only to a time that
    /// the clocks of a majority have reached. So a wrong clock on a minority of the servers does not affect it.
    pub time: SystemTime,
    /// A random number. Use it to seed a random generator.
    pub seed: u64,
}
