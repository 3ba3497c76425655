//! The errors that stop a state machine.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::excerpt::TextExcerpt;
use super::sessions::TooOld;

/// A failure in the application's code. It stops the server.
///
/// Each `index` is an [`Entry::index`](super::Entry::index), which is also the number that
/// `raftctl` uses.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(
        "the application's `apply` has panicked at entry {index}, whose command is {command}; no data is lost, so \
         start a corrected program. If that is impossible, use `raftctl log` to examine the command, and `raftctl \
         restore --before {index}` to start a new cluster without that command and all later ones"
    )]
    ApplyPanicked { index: u64, command: TextExcerpt },
    #[error(
        "the application's `on_deadline` has panicked at entry {index}; no data is lost, so start a corrected program. \
         If that is impossible, use `raftctl log` to find the command that set the deadline, and `raftctl restore \
         --before` to start a new cluster without that command and all later ones"
    )]
    OnDeadlinePanicked { index: u64 },
    #[error(
        "the application's `deadline` has panicked after entry {index}; no data is lost, so start a corrected program. \
         If that is impossible, use `raftctl log` to find the command that caused the panic, and `raftctl restore \
         --before` to start a new cluster without that command and all later ones"
    )]
    DeadlinePanicked { index: u64 },
    #[error(
        "the latest snapshot cannot be restored: {0}; check `restore` and the disk, and start the server again"
    )]
    LoadSnapshot(io::Error),
    #[error(
        "this program cannot decode the command of entry {index}: {cause}; upgrade this server to the program that \
         proposed the command. To prevent this, let `required_version` return the new version for each new variant. A \
         new field must be an `Option`, and `Some` must require the new version too"
    )]
    UnknownCommand { index: u64, cause: TextExcerpt },
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

impl MachineError {
    /// Runs code of the application, and turns a panic into an error.
    pub(super) fn catch<R>(
        run: impl FnOnce() -> R,
        on_panic: impl FnOnce() -> Self,
    ) -> Result<R, Self> {
        // Discard the panic's payload, because the panic hook has already reported the message.
        catch_unwind(AssertUnwindSafe(run)).map_err(|_| on_panic())
    }
}
