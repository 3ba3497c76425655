//! Makes the commands that edit a file wait for each other.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

/// How long a command waits for the lock. An edit holds it only for some milliseconds.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two attempts. The lock is polled, because `File::lock` has no timeout.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The lock on the folder of a file, which lasts until this value is dropped.
///
/// A lock on the file itself would not do, because an edit replaces the file with a new one.
pub(crate) struct FolderLock {
    _folder: File,
}

impl FolderLock {
    /// Waits for the lock on the folder that contains `file`, after following links. If the file
    /// system has no locks, this succeeds without one.
    pub(crate) fn take(file: &Path) -> Result<Self> {
        let file = fs::canonicalize(file)?;
        let path = file.parent().context("it is not a file")?;
        let folder = File::open(path)?;
        let deadline = Instant::now() + TIMEOUT;
        while let Err(TryLockError::WouldBlock) = folder.try_lock() {
            ensure!(
                Instant::now() < deadline,
                "other processes have kept {} locked for {} s; try again once they have ended, or \
                 move the file to another folder",
                path.display(),
                TIMEOUT.as_secs()
            );
            thread::sleep(RETRY_INTERVAL);
        }
        Ok(Self { _folder: folder })
    }
}
