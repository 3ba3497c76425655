//! The errors that stop a state machine.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::excerpt::TextExcerpt;
use super::sessions::TooOld;

/// A failure in the application's code, or of its database. It stops the server.
///
/// Each `index` is an [`Entry::index`](super::Entry::index), which is also the number that `raftctl` uses.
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
        "the application's `{method}` has returned an error at entry {index}: {cause}; the disk works and no data is \
         lost, so start a corrected program. If that is impossible, use `raftctl log` to find the command that caused \
         the error, and `raftctl restore --before` to start a new cluster without that command and all later ones"
    )]
    #[cfg(feature = "redb")]
    Returned { method: &'static str, index: u64, cause: TextExcerpt },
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
    #[error(
        "the database has failed: {0}; check the data directory and its disk, and start the server again"
    )]
    #[cfg(feature = "redb")]
    Database(io::Error),
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

impl MachineError {
    /// Returns the index of the command if the error came from the application's `apply`.
    pub(super) fn failed_apply(&self) -> Option<u64> {
        match *self {
            Self::ApplyPanicked { index, .. } => Some(index),
            #[cfg(feature = "redb")]
            Self::Returned { method: "apply", index, .. } => Some(index),
            _ => None,
        }
    }

    /// Runs code of the application, and turns a panic into an error.
    pub(super) fn catch<R>(
        run: impl FnOnce() -> Result<R, Self>,
        on_panic: impl FnOnce() -> Self,
    ) -> Result<R, Self> {
        // Discard the panic's payload, because the panic hook has already reported the message.
        catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|_| Err(on_panic()))
    }
}
