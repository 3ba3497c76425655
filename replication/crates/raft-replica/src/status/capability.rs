//! The capabilities that a server has demonstrated.

use serde::{Deserialize, Serialize};

use crate::id::Index;

/// How much of its work a server has shown that it can do, judged by how far it has processed a
/// recent entry from the leader. Each capability includes the ones before it.
///
/// A server that stores the entries is not necessarily useful. Its state machine may hang, or may
/// fail to load a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Capability {
    /// The server wrote the entry to its disk, so it helps to commit commands.
    Write,
    /// The server also applied the entry, so its state is complete. A learner needs this for its
    /// promotion.
    Apply,
    /// The server also answers commands and reads: its session is open, and it reports no
    /// [problem](crate::Severity::Problem). Such a server is *healthy*.
    Serve,
}

impl Capability {
    /// Returns the capability that a server demonstrated with the entry at index `recent`. The
    /// result is at most `Apply`, because the indexes do not show whether the server can serve
    /// clients.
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
