//! The reasons why a server rejects commands instead of proposing them.

use crate::entry::CommandBatch;
use crate::machine::SpaceUse;

/// A reason to fail commands that this process has not sent to a leader yet. A command that was
/// sent is never refused, because it may be in a log and could still be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Too many voters have a full log, and are waiting for a slow snapshot to compact it.
    Busy,
    NoSpace,
    /// The cluster has found that this process's state machine responds differently than those of
    /// the majority. The process refuses linearizable reads as well as commands.
    Diverged,
}

impl Refusal {
    /// Returns whether a command is rejected under this refusal. `space_use` says whether the
    /// command may make the state grow. `Busy` and `NoSpace` reject only commands that may, so the
    /// application can still delete data.
    pub(crate) fn applies_to(self, space_use: SpaceUse) -> bool {
        match self {
            Self::Busy | Self::NoSpace => space_use == SpaceUse::MayGrow,
            Self::Diverged => true,
        }
    }
}

/// Tells the application's command queue to begin rejecting commands for the given reason, or to
/// accept them again if `refusal` is `None`.
#[derive(Debug)]
pub(crate) struct GateChange {
    pub refusal: Option<Refusal>,
    /// The batches that the engine had accepted but had not sent to a leader yet. The engine gives
    /// them back to the queue, and no longer tracks them.
    pub withdrawn: Vec<CommandBatch>,
}
