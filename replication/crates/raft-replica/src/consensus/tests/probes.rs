//! The state that only the checks of the simulation look at.

use crate::consensus::{Nonce, Raft, ReadNumber};

impl Raft {
    pub(crate) fn nonce(&self) -> Nonce {
        self.node.nonce
    }

    /// Returns the number of the most recent read.
    pub(crate) fn last_read(&self) -> ReadNumber {
        let ReadNumber(next) = self.node.reads.clone().begin();
        ReadNumber(next - 1)
    }
}
