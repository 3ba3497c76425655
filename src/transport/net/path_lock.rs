//! Locks the paths of `ipc://` urls.

use std::fs::{File, TryLockError};
use std::io;

use rustix::fs::{Mode, OFlags, open};

use crate::endpoint::Endpoint;

/// The lock on the path of an `ipc://` url. Only one server at a time can hold it.
///
/// A crashed process leaves its socket file behind, so a starting server replaces a dead socket. If
/// two servers did that at once, the second could delete the new socket of the first. Each server
/// therefore first locks a separate file, `PATH.lock`. The kernel releases this lock when the
/// process ends, even in a crash.
///
/// The lock file is never removed. Otherwise two servers could both hold the lock: one on the
/// removed file, which it had already opened, and the other on a new file at the same path.
#[derive(Debug)]
pub(crate) struct PathLock(File);

impl PathLock {
    /// Takes the lock. Returns `None` if the url contains no path.
    ///
    /// # Errors
    ///
    /// [`AddrInUse`](io::ErrorKind::AddrInUse) if another server holds the lock. Other kinds if the
    /// lock file cannot be opened or locked.
    pub(crate) fn take(url: &Endpoint) -> io::Result<Option<Self>> {
        let Endpoint::Ipc { path } = url else { return Ok(None) };
        let path = format!("{path}.lock");
        // Make the file accessible only to its owner, so that no other user can take the lock. Do
        // not follow a symbolic link.
        let flags = OFlags::CREATE | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let failed = |error: io::Error, action: &str| {
            io::Error::new(error.kind(), format!("`{path}` cannot be {action}: {error}"))
        };
        let file = open(&path, flags, Mode::RUSR | Mode::WUSR);
        let file = File::from(file.map_err(|error| failed(error.into(), "opened"))?);
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => {
                let message = format!("another server listens there and has locked `{path}`");
                Err(io::Error::new(io::ErrorKind::AddrInUse, message))
            }
            Err(TryLockError::Error(error)) => Err(failed(error, "locked")),
        }
    }
}

impl Drop for PathLock {
    fn drop(&mut self) {
        // Unlock explicitly. Closing the file would not release the lock while a forked child that
        // has not called `exec` yet still has the file open. An error is ignored, because closing
        // the file is the only fallback, and happens next anyway.
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_server_holds_the_lock() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("ipc://{}/1", folder.path().display());
        let lock = PathLock::take(&Endpoint::parse(&url)).unwrap();
        assert!(lock.is_some());
        let error = PathLock::take(&Endpoint::parse(&url)).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains("/1.lock`"), "{error}");
        // Dropping the lock must release it even while a duplicate of its file descriptor is open.
        // A forked child holds such a duplicate until it calls `exec`.
        let kept_open = lock.as_ref().unwrap().0.try_clone().unwrap();
        drop(lock);
        assert!(PathLock::take(&Endpoint::parse(&url)).unwrap().is_some());
        drop(kept_open);
    }

    #[test]
    fn the_error_names_the_lock_file() {
        let error = PathLock::take(&Endpoint::parse("ipc:///nowhere/1")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().starts_with("`/nowhere/1.lock` cannot be opened"), "{error}");
    }
}
