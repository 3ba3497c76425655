//! Test-only access to the table of open questions, for the simulation.

use super::{AskResult, Asked, Passed, Questions};

impl Questions {
    /// Returns what has happened since the last call, in order: which answers arrived, and which
    /// questions were returned to their askers as undeliverable.
    pub(crate) fn take_passed(&self) -> Vec<Passed> {
        std::mem::take(&mut self.state().passed)
    }

    pub(crate) fn open_count(&self) -> usize {
        self.state().peers.values().map(|peer| peer.open.len()).sum()
    }
}

impl Asked {
    /// Returns the answer, or the reason why the question failed, without blocking. Returns `None`
    /// if there is no result yet, or if an earlier call has already returned the result.
    pub(crate) fn poll(&self) -> Option<AskResult> {
        self.answer.try_recv().ok()
    }
}
