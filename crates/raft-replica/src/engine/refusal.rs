//! The reasons why a server rejects commands instead of proposing them.

use crate::entry::CommandBatch;
use crate::machine::SpaceUse;

/// A reason to fail commands that have not left this process. A command that may be in a log is never refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Too many voters wait for slow snapshots.
    Busy,
    NoSpace,
    /// The cluster marked this process as diverged. It refuses linearizable reads too.
    Diverged,
}

impl Refusal {
    /// Returns whether such a command fails. Each refusal applies to commands that may grow the state.
    pub(crate) fn applies_to(self, space_use: SpaceUse) -> bool {
        match self {
            Self::Busy | Self::NoSpace => space_use == SpaceUse::MayGrow,
            Self::Diverged => true,
        }
    }
}

/// Tells the queue of commands that a refusal begins or ends.
#[derive(Debug)]
pub(crate) struct GateChange {
    pub refusal: Option<Refusal>,
    /// The last proposed batches. They were never sent, and the engine no longer tracks them.
    pub withdrawn: Vec<CommandBatch>,
}
