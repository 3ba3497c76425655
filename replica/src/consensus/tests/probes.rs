//! The state that only the checks of the simulation look at.

use crate::consensus::{Nonce, Raft};

impl Raft {
    pub(crate) fn nonce(&self) -> Nonce {
        self.node.nonce
    }

    /// Returns the number that the next read will get.
    pub(crate) fn next_read(&self) -> u64 {
        self.node.reads.clone().begin()
    }
}
