//! Why a state machine has stopped.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::codec::CodecError;
use super::sessions::TooOld;
use crate::id::Index;

/// A failure in the application's code, or of its database. It stops the server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MachineError {
    #[error(
        "the application's `{method}` has panicked at entry {index}; correct it, and start the server again"
    )]
    Panicked { method: &'static str, index: Index },
    #[error(
        "the latest snapshot cannot be restored: {0}; check `restore` and the disk, and start the server again"
    )]
    LoadSnapshot(io::Error),
    #[error(
        "the command of entry {index} cannot be decoded: {cause}; start a program that knows it, and give new commands \
         a `required_version`"
    )]
    UnknownCommand { index: Index, cause: CodecError },
    #[error(
        "the database has failed: {0}; check the data directory and its disk, and start the server again"
    )]
    #[cfg(feature = "redb")]
    Database(io::Error),
    #[error(transparent)]
    TooOld(#[from] TooOld),
}

impl MachineError {
    /// Runs code of the application, and turns a panic into an error.
    pub(super) fn catch<R>(
        method: &'static str,
        index: Index,
        run: impl FnOnce() -> R,
    ) -> Result<R, Self> {
        // The panic hook has reported the message.
        catch_unwind(AssertUnwindSafe(run)).map_err(|_| Self::Panicked { method, index })
    }
}
