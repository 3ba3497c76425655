//! The reasons why a server rejects commands instead of proposing them.

use crate::entry::CommandBatch;
use crate::machine::SpaceUse;

/// A reason to fail commands that this process has not sent to a leader yet. A command that was sent is never refused,
/// because it may be in a log and could still be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Too many voters have a full log, and are waiting for a slow snapshot to compact it.
    Busy,
    NoSpace,
    /// The cluster marked this process as diverged. It refuses linearizable reads too.
    Diverged,
}

impl Refusal {
    /// Returns whether this refusal fails a command with the given effect on space. `Busy` and `NoSpace` let commands
    /// through that free space.
    pub(crate) fn applies_to(self, space_use: SpaceUse) -> bool {
        match self {
            Self::Busy | Self::NoSpace => space_use == SpaceUse::MayGrow,
            Self::Diverged => true,
        }
    }
}

/// Tells the application's command queue to begin rejecting commands for the given reason, or to accept them again if
/// `refusal` is `None`.
#[derive(Debug)]
pub(crate) struct GateChange {
    pub refusal: Option<Refusal>,
    /// The most recently proposed batches, which the engine hands back. They were never sent to a leader, and the
    /// engine no longer tracks them.
    pub withdrawn: Vec<CommandBatch>,
}
