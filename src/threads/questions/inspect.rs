//! Test-only access to the table of open questions, for the simulation.

use super::{Asked, Passed, Questions};

impl Questions {
    /// Returns the envelopes that have ended at this table since the last call, in order.
    pub(crate) fn take_passed(&self) -> Vec<Passed> {
        std::mem::take(&mut self.state().passed)
    }

    pub(crate) fn open_count(&self) -> usize {
        self.state().peers.values().map(|peer| peer.open.len()).sum()
    }
}

impl Asked {
    /// Returns whether the question has no outcome yet.
    pub(crate) fn is_open(&self) -> bool {
        self.outcome.is_empty()
    }
}
