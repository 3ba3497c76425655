//! The capabilities that a server has demonstrated.

use serde::{Deserialize, Serialize};

use crate::id::Index;

/// How far a server has processed a recent entry of the leader. Each capability includes the ones
/// before it.
///
/// A server that has the entries is not necessarily useful. Its state machine may hang, or may fail to load a
/// snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Capability {
    /// The server has written the entry to its disk, so it helps to commit commands.
    Write,
    /// The server has also applied the entry, so it has the whole state. A learner needs this for its promotion.
    Apply,
    /// The server also answers commands and reads: its session is open, and it has no [problem](crate::Severity::Problem).
    /// Such a server is *healthy*.
    Serve,
}

impl Capability {
    /// Returns the capability that a server has demonstrated with the entry at index `recent`. The
    /// indexes say nothing about serving.
    pub(crate) fn shown(recent: Index, durable: Index, applied: Index) -> Option<Self> {
        if durable < recent {
            None
        } else if applied < recent {
            Some(Self::Write)
        } else {
            Some(Self::Apply)
        }
    }
}
