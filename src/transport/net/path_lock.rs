//! Locks the paths of `ipc://` urls.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};
use rustix::io::Errno;

/// The lock on the path of an `ipc://` url. Only one server at a time can hold it.
///
/// The socket at the path does not show whether a server listens there. The socket of a crashed
/// process stays, and a server replaces any socket that it finds. The lock is therefore on a
/// separate file, `PATH.lock`, and is released at the latest when the process ends.
///
/// The lock file is never removed. Otherwise one server could lock the removed file, and another
/// one a new file.
#[derive(Debug)]
pub(crate) struct PathLock(OwnedFd);

impl PathLock {
    /// Takes the lock. Returns `None` if the url contains no path.
    ///
    /// # Errors
    ///
    /// [`AddrInUse`](io::ErrorKind::AddrInUse) if another server holds the lock. Other kinds if the
    /// lock file cannot be opened or locked.
    pub(crate) fn take(url: &str) -> io::Result<Option<Self>> {
        let Some(path) = url.strip_prefix("ipc://") else { return Ok(None) };
        let path = format!("{path}.lock");
        // No other user may lock the file, and symbolic links are not followed.
        let flags = OFlags::CREATE | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = open(&path, flags, Mode::RUSR | Mode::WUSR);
        let file =
            file.map_err(|error| with_context(error, &format!("`{path}` cannot be opened")))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(Self(file))),
            Err(Errno::WOULDBLOCK) => {
                let message = format!("another server listens there and has locked `{path}`");
                Err(io::Error::new(io::ErrorKind::AddrInUse, message))
            }
            Err(error) => Err(with_context(error, &format!("`{path}` cannot be locked"))),
        }
    }
}

impl Drop for PathLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that has not called `exec` yet may also hold it open. If
        // unlocking fails, the file is closed anyway.
        let _ = flock(&self.0, FlockOperation::Unlock);
    }
}

fn with_context(error: Errno, what: &str) -> io::Error {
    let error = io::Error::from(error);
    io::Error::new(error.kind(), format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_server_holds_the_lock() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("ipc://{}/1", folder.path().display());
        let lock = PathLock::take(&url).unwrap();
        assert!(lock.is_some());
        let error = PathLock::take(&url).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        assert!(error.to_string().contains("/1.lock`"), "{error}");
        // A copy of the descriptor, which a child process briefly holds, does not keep the lock.
        let kept_open = lock.as_ref().unwrap().0.try_clone().unwrap();
        drop(lock);
        assert!(PathLock::take(&url).unwrap().is_some());
        drop(kept_open);
    }

    #[test]
    fn the_error_names_the_lock_file() {
        let error = PathLock::take("ipc:///nowhere/1").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().starts_with("`/nowhere/1.lock` cannot be opened"), "{error}");
    }
}
