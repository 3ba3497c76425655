//! The traits through which the storage code accesses the files of a data directory.
//!
//! The storage code must rely only on the guarantees that are documented here. To test this, the
//! simulated disk varies any behaviour that the traits leave unspecified.

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;

/// The number of bytes that a disk is assumed to write atomically. A disk with larger sectors also
/// meets this assumption, because its sector size is a multiple of this one.
pub(crate) const SECTOR: usize = 512;

/// The files of one data directory. A clone is another handle to the same directory.
///
/// [`Directory`](super::Directory) implements this trait on the real file system, and the simulated
/// disk implements it in memory.
pub(crate) trait Files: Debug + Clone + Send + Sync + 'static {
    type File: File;

    /// Creates an empty file, or empties an existing one. A new file may disappear in a power cut
    /// until the directory is synced with [`sync`](Self::sync).
    fn create(&self, name: &str) -> io::Result<Self::File>;

    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Renames a file, replacing any file with the new name. The rename survives a power cut.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. The removal is not synced, so the file may reappear after a power cut.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the names of new files durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns the path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the total and the free space of the file system, or `None` if the file system does
    /// not report them.
    fn disk_space(&self) -> Option<DiskSpace>;

    /// Returns the size of a segment of the log in bytes.
    fn segment_size(&self) -> u64 {
        16 << 20
    }

    /// Returns the size in bytes to which the log pads a small batch with zeros. The log does this
    /// when the batch reaches a part of the segment that was never written, because overwriting the
    /// zeros later makes for faster syncs. See "Padding" in `log/wal.rs`.
    fn padded_size(&self) -> u64 {
        256 << 10
    }
}

/// The size of a file system, and how much of it the server can still use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

/// An open file, which stays readable even after it is removed from the directory.
pub(crate) trait File: Debug + Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;

    /// Reads exactly `buffer.len()` bytes, starting at `offset`.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Extends an empty file to `size` bytes, which read as zeros. Also reserves the disk space, if
    /// the file system supports preallocation.
    fn allocate(&self, size: u64) -> io::Result<()>;

    /// Asks the operating system to evict the first `length` bytes of the file from the page cache.
    /// Bytes that still wait for a sync stay cached.
    fn drop_cache(&self, _length: u64) {}

    /// Makes all data that was written to the file durable.
    ///
    /// If this fails, the caller must write the data again before it retries the sync. Otherwise
    /// the second sync may succeed, and reads may return the data from the page cache, even though
    /// the data never reached the disk.
    fn sync(&self) -> io::Result<()>;

    /// Returns whether the file is still at the path where it was opened.
    fn is_in_place(&self) -> io::Result<bool>;

    fn write_and_sync(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_at(bytes, offset)?;
        self.sync()
    }

    fn read_range(&self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.read_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    fn read_all(&self) -> io::Result<Vec<u8>> {
        self.read_range(0, self.size()?)
    }
}
