//! A data directory in the file system.
//!
//! # Invariant
//!
//! **Only one process changes a directory, and no other process reads it meanwhile.** The lock is
//! held on the open directory handle, and all files are opened relative to that handle. So even if
//! the directory is moved and another one takes its path, the process never touches files that it
//! has not locked.

use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use rustix::fs::{
    AtFlags, Dir, FallocateFlags, FlockOperation, Mode, OFlags, fallocate, flock, fstatvfs, openat,
    renameat, statat, unlinkat,
};
use rustix::io::{Errno, retry_on_intr};

use super::error::{OpenError, if_found, with_path};
use super::files::{DiskSpace, File, Files};

/// The pause between attempts to lock the directory. A process that was just killed still holds its
/// lock for a moment, and `flock` has no timeout, so the lock is polled.
const LOCK_INTERVAL: Duration = Duration::from_millis(100);
const LOCK_ATTEMPTS: u32 = 20;

/// The user id of root.
const ROOT: u32 = 0;

/// A data directory. It is locked until the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Directory {
    path: Arc<Path>,
    /// Holds the lock.
    handle: Arc<fs::File>,
    access: OFlags,
}

#[derive(Debug)]
pub(crate) struct DirectoryFile {
    file: fs::File,
    path: PathBuf,
}

impl Directory {
    /// Opens a directory for a server, and creates it if it is missing.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let path = path::absolute(path)?;
        create_directory(&path)?;
        Self::lock(&path, FlockOperation::NonBlockingLockExclusive, OFlags::RDWR)
    }

    /// Opens the directory of a stopped server, without creating or changing anything.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, OpenError> {
        Self::lock(path, FlockOperation::NonBlockingLockShared, OFlags::RDONLY)
    }

    /// Fails if the directory belongs to an untrusted user. The owner of a directory can replace
    /// any file in it, regardless of the file's permissions.
    ///
    /// The server trusts root and `user`, the user that it runs as. The directory's permissions are
    /// not checked, because the owner may deliberately give others write access. Kubernetes, for
    /// example, grants write access to the `fsGroup` of a volume.
    ///
    /// If root owns the directory, each file in it must belong to a trusted user too. That is
    /// because root also owns shared directories such as `/tmp`, where anyone could have planted a
    /// log file or a symbolic link.
    pub(crate) fn check_owner(&self, user: u32) -> Result<(), OpenError> {
        let check = |path: PathBuf, owner: u32| {
            if owner == user || owner == ROOT {
                return Ok(());
            }
            Err(OpenError::OtherOwner { path, owner, user })
        };
        let owner = with_path(&self.path, self.handle.metadata())?.uid();
        check(self.path.to_path_buf(), owner)?;
        if owner != ROOT {
            return Ok(());
        }
        for name in self.list()? {
            let path = self.path(&name);
            let status = statat(&self.handle, &name, AtFlags::SYMLINK_NOFOLLOW);
            if let Some(status) = if_found(with_path(&path, status))? {
                check(path, status.st_uid)?;
            }
        }
        Ok(())
    }

    fn lock(path: &Path, lock: FlockOperation, access: OFlags) -> Result<Self, OpenError> {
        let handle = Arc::new(with_path(path, fs::File::open(path))?);
        for _ in 0..LOCK_ATTEMPTS {
            match with_path(path, flock(&handle, lock)) {
                Ok(()) => return Ok(Self { path: path.into(), handle, access }),
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(LOCK_INTERVAL),
                Err(error) => return Err(error.into()),
            }
        }
        Err(OpenError::InUse(path.into()))
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<DirectoryFile> {
        let path = self.path(name);
        let file = openat(&self.handle, name, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        let file = with_path(&path, file)?;
        Ok(DirectoryFile { file: file.into(), path })
    }
}

/// Creates a directory and its parents, so that they survive a power cut.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let Some(parent) = path.parent() else { return Ok(()) };
    create_directory(parent)?;
    // With `recursive`, this succeeds even if another server creates a common parent first.
    with_path(path, fs::DirBuilder::new().recursive(true).mode(0o700).create(path))?;
    let handle = with_path(parent, fs::File::open(parent))?;
    with_path(parent, handle.sync_all())
}

impl Files for Directory {
    type File = DirectoryFile;

    fn create(&self, name: &str) -> io::Result<DirectoryFile> {
        self.open_file(name, self.access | OFlags::CREATE | OFlags::TRUNC)
    }

    fn open(&self, name: &str) -> io::Result<DirectoryFile> {
        self.open_file(name, self.access)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in with_path(&self.path, Dir::read_from(&self.handle))? {
            let entry = with_path(&self.path, entry)?;
            let name = entry.file_name().to_string_lossy();
            if name != "." && name != ".." {
                names.push(name.into_owned());
            }
        }
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        with_path(&self.path(from), renameat(&self.handle, from, &self.handle, to))?;
        self.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        with_path(&self.path(name), unlinkat(&self.handle, name, AtFlags::empty()))
    }

    fn sync(&self) -> io::Result<()> {
        with_path(&self.path, self.handle.sync_all())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        // Some file systems fail this call, or report a size of zero. Ignoring the error is safe,
        // because a broken disk is noticed when a write fails.
        let stats = fstatvfs(&self.handle).ok().filter(|stats| stats.f_blocks > 0)?;
        Some(DiskSpace {
            total_bytes: stats.f_blocks.saturating_mul(stats.f_frsize),
            free_bytes: stats.f_bavail.saturating_mul(stats.f_frsize),
        })
    }
}

impl DirectoryFile {
    /// Retries a failed read with readahead turned off. Linux reads ahead in large groups of pages
    /// (folios), and if one block is unreadable, the read fails for the whole group. btrfs reports
    /// a flipped bit as an unreadable block. Without this retry, a flipped bit in an unused part of
    /// the file could therefore make dozens of intact blocks unreadable.
    #[cfg(target_os = "linux")]
    fn read_without_neighbors(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        use rustix::fs::{Advice, fadvise};
        // Ignore errors from `fadvise`. These calls only make the read more likely to succeed, and
        // if the read fails again, its error is returned.
        let _ = fadvise(&self.file, 0, None, Advice::Random);
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        let result = self.file.read_exact_at(buffer, offset);
        let _ = fadvise(&self.file, 0, None, Advice::Normal);
        result
    }
}

impl File for DirectoryFile {
    fn size(&self) -> io::Result<u64> {
        Ok(with_path(&self.path, self.file.metadata())?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let result = match self.file.read_exact_at(buffer, offset) {
            #[cfg(target_os = "linux")]
            Err(error) if super::error::is_disk_error(&error) => {
                self.read_without_neighbors(buffer, offset)
            }
            result => result,
        };
        with_path(&self.path, result)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        with_path(&self.path, self.file.write_all_at(bytes, offset))
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), 0, size)) {
            Err(Errno::NOTSUP) => with_path(&self.path, self.file.set_len(size)),
            result => with_path(&self.path, result),
        }
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self, length: u64) {
        use rustix::fs::{Advice, fadvise};
        // Ignore a failure, because the kernel evicts the pages anyway when it needs the memory.
        // The only drawback is that the periodic check for corruption reads the cached pages, and
        // not the device, for as long as they stay cached.
        let _ = fadvise(&self.file, 0, std::num::NonZero::new(length), Advice::DontNeed);
    }

    fn sync(&self) -> io::Result<()> {
        with_path(&self.path, self.file.sync_data())
    }

    fn is_in_place(&self) -> io::Result<bool> {
        let own = with_path(&self.path, self.file.metadata())?;
        let found = if_found(with_path(&self.path, fs::metadata(&self.path)))?;
        Ok(found.is_some_and(|found| found.dev() == own.dev() && found.ino() == own.ino()))
    }
}
