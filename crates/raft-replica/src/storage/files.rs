//! The files of a data directory, as the storage uses them.
//!
//! The storage relies only on what these traits promise. The simulated disk varies any behaviour that they leave
//! unspecified.

use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::path::PathBuf;

/// The unit that a disk writes atomically, in bytes. Larger sectors consist of whole ones of this size.
pub(crate) const SECTOR: usize = 512;

/// The files of one data directory. A clone is another handle to the same directory.
///
/// [`Directory`](super::Directory) keeps them in the file system, and the simulation in memory.
pub(crate) trait Files: Debug + Clone + Send + Sync + 'static {
    type File: File;

    /// Creates an empty file, or empties an existing one. Its name survives a power cut after
    /// [`sync`](Self::sync).
    fn create(&self, name: &str) -> io::Result<Self::File>;

    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Renames a file, replacing any file with the new name. The rename survives a power cut.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. It may reappear after a power cut.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the names of new files durable.
    fn sync(&self) -> io::Result<()>;

    /// Returns the path of a file, for messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the space of the file system, if the file system reports it.
    fn disk_space(&self) -> Option<DiskSpace>;

    /// Returns the size of a segment of the log in bytes.
    fn segment_size(&self) -> u64 {
        16 << 20
    }

    /// Returns the size in bytes to which the log pads a small batch with zeros when it first writes to a preallocated
    /// region. That makes the following syncs faster: see "Padding" in `log/wal.rs`.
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

/// An open file. It stays readable after it was removed. Only a database needs the methods for sparse files.
pub(crate) trait File: Debug + Send + Sync + 'static {
    fn size(&self) -> io::Result<u64>;

    /// Returns how many bytes of the disk the file takes. Holes take none.
    #[cfg(feature = "redb")]
    fn allocated_size(&self) -> io::Result<u64> {
        self.size()
    }

    /// Fills the buffer.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Gives an empty file a size, and reserves the space if the file system can. The bytes read as zeros.
    fn allocate(&self, size: u64) -> io::Result<()>;

    /// Sets a size that is at least the present one. The new bytes read as zeros, and take no space until they are written.
    #[cfg(feature = "redb")]
    fn grow(&self, size: u64) -> io::Result<()>;

    /// Sets a size that is at most the present one, and syncs the file.
    #[cfg(feature = "redb")]
    fn truncate(&self, size: u64) -> io::Result<()>;

    /// Frees the space of whole blocks of 4 KiB, which then read as zeros. Some file systems cannot do that.
    #[cfg(feature = "redb")]
    fn discard(&self, offset: u64, length: u64) -> io::Result<()>;

    /// Frees the page cache of the synced bytes in a range, if the system can.
    fn drop_cache(&self, _bytes: Range<u64>) {}

    /// Makes all data that was written to the file durable.
    ///
    /// After an error, write the bytes again before retrying. The page cache may still show them, and a second sync may
    /// succeed, although they never reach the disk.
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
