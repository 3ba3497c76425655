//! Positions in the log, as the public API shows them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A position in the log of one cluster, which tells how far a server has got. A later position
/// compares as greater, and the default one comes before the first entry.
///
/// Positions from all servers of a cluster are comparable. For example, a server has applied a
/// command once its [`applied_position`](crate::Replica::applied_position) reaches the position
/// that the proposing server had when the response arrived:
///
/// ```no_run
/// # use raft_replica::{Replica, StateMachine};
/// # fn example<M>(writer: &Replica<M>, reader: &Replica<M>) -> Result<(), Box<dyn std::error::Error>>
/// # where M: StateMachine<Command = u64, Response = u64> {
/// writer.propose(&5)?;
/// let written = writer.applied_position();
/// let sees_the_write = reader.applied_position() >= written;
/// # Ok(())
/// # }
/// ```
///
/// A cluster that [starts from a backup](crate::backup::restore) is another cluster, so do not
/// compare its positions with those of the old one.
///
/// # Not an entry's index
///
/// [`Entry::index`](crate::Entry::index) numbers the entries differently. The two agree in a new
/// cluster, but after a restore the index is ahead by more than 10<sup>18</sup>. A comparison of
/// the two would pass every test and then fail in production, so it does not compile:
///
/// ```compile_fail,E0308
/// # use raft_replica::{Entry, Replica, StateMachine};
/// # fn example<M: StateMachine>(replica: &Replica<M>, entry: &Entry) {
/// let sees_the_write = replica.applied_position() >= entry.index;
/// # }
/// ```
///
/// ```compile_fail,E0308
/// # use raft_replica::{Entry, Replica, StateMachine};
/// # fn example<M: StateMachine>(replica: &Replica<M>, entry: &Entry) {
/// let sees_the_write = replica.status().applied >= entry.index;
/// # }
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct LogPosition(pub(crate) u64);

impl LogPosition {
    /// Returns by how many entries this position is ahead of another one, or 0 if it is not ahead.
    pub fn entries_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// Writes the number that `raftctl status` and the metrics show.
impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
