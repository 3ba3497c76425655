//! Stores the snapshots of a member.
//!
//! The rest of the library sees only [`SnapshotStore`]. A machine in memory uses [`files::SnapshotFiles`]. A machine on
//! disk uses the checkpoints of its database, which the module `disk` implements.

pub(crate) mod files;
pub(super) mod format;
pub(crate) mod piece;

use std::any::Any;
use std::fmt::Debug;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;

use self::files::SnapshotWriter;
use self::piece::Piece;
use super::error::{Corruption, is_shortage};
use super::files::{DiskSpace, Files};
use super::names::{MemberFiles, Name};
use super::salvage::Salvage;
use crate::id::{LogId, MachineKind, SnapshotId};

/// The slow part of freeing a database's unused space, which [`begin_trim`](SnapshotStore::begin_trim) returns for the
/// caller to run.
pub(crate) type PendingTrim = Box<dyn FnOnce() -> io::Result<()>>;

/// A handle to the snapshots of a member. It keeps the directory locked.
pub(crate) type SharedStore<F> = Arc<dyn SnapshotStore<F>>;

/// Returns a store for a member with this kind of machine, without any I/O.
pub(crate) type NewStore<F> = fn(&MemberFiles<F>, MachineKind) -> SharedStore<F>;

/// The request ids that a state machine on disk has stored in order to detect retried commands. Each row is an id as a
/// number, with its encoded record.
pub(crate) type RequestRows = Vec<(u128, Vec<u8>)>;

/// The snapshots of a member. Any number of threads can use them.
///
/// The methods from [`prepare`](Self::prepare) on do nothing by default. Only a state machine on disk needs them,
/// because it changes its state in place, in the same database file that holds its latest snapshot.
pub(crate) trait SnapshotStore<F: Files>: Any + Debug + Send + Sync {
    /// Returns the kind of machine whose snapshots this store can hold.
    fn machine(&self) -> MachineKind;

    /// Finds the latest intact snapshot among the member's files, and changes none of them. Call this before any other
    /// method, unless the member is new.
    fn recover(
        &self,
        names: &[Name],
        depth: Depth,
        salvage: &mut Salvage,
    ) -> io::Result<FoundSnapshot>;

    /// Prepares the store for use by a running server, and returns the id that the recovered snapshot has in this
    /// process. `seed` must be random.
    fn resume(&self, recovered: Option<SnapshotId>, seed: u64) -> io::Result<Option<SnapshotId>>;

    /// Returns the latest snapshot that the directory contains now.
    fn latest(&self) -> io::Result<Option<SnapshotId>>;

    /// Begins the snapshot of a machine in memory. Write its content, then call [`finish`](SnapshotWriter::finish).
    fn create(&self, last: LogId) -> io::Result<SnapshotWriter<F>>;

    /// Opens the content of a snapshot. Fails with `NotFound` if a later one replaced it.
    fn open(&self, id: SnapshotId) -> io::Result<SnapshotContent>;

    /// Opens a snapshot for a transfer. Fails with `NotFound` only if a later one replaced it.
    fn open_outgoing(&self, id: SnapshotId) -> io::Result<Box<dyn Outgoing>>;

    /// Begins to receive a snapshot, or continues an earlier attempt. Deletes other incomplete ones.
    fn open_incoming(&self, id: SnapshotId) -> io::Result<Box<dyn Incoming>>;

    /// Verifies a part of a snapshot. `offset` is 0, or the end of the previous part.
    fn verify_part(&self, id: SnapshotId, offset: u64) -> Verified;

    /// Verifies a part of a snapshot that is suspected to be corrupt, because reading the snapshot has failed.
    fn verify_suspect(&self, id: SnapshotId, offset: u64) -> Verified {
        self.verify_part(id, offset)
    }

    /// Does work in advance, so that the state machine pauses for a shorter time when it takes the next snapshot.
    fn prepare(&self) -> io::Result<()> {
        Ok(())
    }

    /// Begins a *trim*, which frees the disk space that the latest snapshot no longer needs, by punching holes into the
    /// database file. Returns the slow part of that work as a closure. The state machine may write and take checkpoints
    /// while the closure runs.
    ///
    /// Fails with `ResourceBusy` if it must wait for a read, and with `Unsupported` if the file system does not support
    /// holes.
    fn begin_trim(&self) -> io::Result<PendingTrim> {
        Ok(Box::new(|| Ok(())))
    }

    /// Runs both steps of a trim.
    fn trim(&self) -> io::Result<()> {
        self.begin_trim()?()
    }

    /// Frees unused space in the database even if a backup, a transfer or another trim is still reading an earlier
    /// snapshot. Those readers then fail, which is better than a full disk that stops the server. Only the apply thread
    /// may call this.
    fn force_trim(&self) -> io::Result<()> {
        Ok(())
    }

    /// Packs the state of a stopped server into as little space as possible. Returns `None` if there is no such state.
    fn compact(&self) -> io::Result<Option<Compacted>> {
        Ok(None)
    }

    /// Returns the request ids, which detect retried commands, if the latest snapshot stores them in the database
    /// instead of in its header.
    fn request_rows(&self) -> io::Result<RequestRows> {
        Ok(Vec::new())
    }

    /// Removes obsolete files. Returns an error if the database file had an I/O error or was deleted, so that the
    /// server stops even if no command arrives.
    fn maintain(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns how many bytes of the disk the state takes.
    fn state_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    /// Returns the space of the file system in which the state grows, if the file system reports it.
    fn space_for_state(&self) -> Option<DiskSpace> {
        None
    }

    /// Makes all further reads and writes of the state fail. Call this before the directory is unlocked.
    fn close(&self) {}
}

/// The result of [`SnapshotStore::recover`].
#[derive(Debug, Default)]
pub(crate) struct FoundSnapshot {
    pub id: Option<SnapshotId>,
    /// Set if the store writes each new snapshot into the same file, as a database does. If the log refers to a later
    /// snapshot than the recovered one, this file is reported as corrupt.
    pub reused_file: Option<Name>,
    /// The first corruption that was found.
    pub corruption: Option<Corruption>,
}

impl FoundSnapshot {
    pub(crate) fn report(&mut self, corruption: Corruption) {
        self.corruption.get_or_insert(corruption);
    }
}

/// The content of a snapshot. It stays readable when another snapshot replaces it.
pub(crate) struct SnapshotContent {
    /// The library's header, and then the state of a machine in memory.
    pub bytes: Box<dyn Read + Send>,
    /// The state of a machine on disk.
    pub pieces: Option<Box<dyn Pieces>>,
}

/// The state of a machine on disk, as a file with the [size](SnapshotId::size) of its snapshot.
pub(crate) trait Pieces: Any + Send {
    /// Returns the pieces of the whole file in order. Yields an error if the pages of the database are inconsistent,
    /// because a restore would reject such a file.
    fn read_all(&self) -> Box<dyn Iterator<Item = io::Result<Piece>> + '_>;
}

/// A snapshot that is being sent. It stays readable when another one replaces it.
pub(crate) trait Outgoing: Debug + Send {
    fn id(&self) -> SnapshotId;

    /// Returns the data of a chunk: the bytes of a file, or an encoded [`Piece`].
    fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// A snapshot that is being received. After an I/O error, open it again.
pub(crate) trait Incoming: Debug + Send {
    fn id(&self) -> SnapshotId;

    /// Returns how many bytes of the snapshot have arrived.
    fn received(&self) -> u64;

    /// Returns whether the file still exists. A newer snapshot of this server deletes it.
    fn is_in_place(&self) -> io::Result<bool>;

    /// Writes the new bytes of a chunk, unless it would leave a gap. An empty chunk only asks for the progress.
    fn write_chunk(&mut self, offset: u64, data: &Bytes) -> io::Result<()>;

    /// Verifies the snapshot, and makes it durable.
    ///
    /// Fails with `InvalidData` if it is corrupt. The next attempt then begins at its start.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// The result for a part of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verified {
    /// The part is intact, and ends at this offset.
    UpTo(u64),
    /// The part is intact, and the last one.
    ToEnd,
    /// The file is missing, corrupt or unreadable.
    Corrupt(String),
    /// The part could not be verified now, and should be tried again later. Either the process ran out of file
    /// descriptors, or the disk lacks the space to keep a stable view of the database while it is read.
    Postponed,
}

impl Verified {
    /// Converts the result of verifying a part: the offset at which the part ends, or `None` for the last part.
    pub(crate) fn of(result: io::Result<Option<u64>>) -> Self {
        match result {
            Ok(Some(end)) => Self::UpTo(end),
            Ok(None) => Self::ToEnd,
            Err(error) if is_shortage(&error) => Self::Postponed,
            // Any other error counts as corruption, including an I/O error, because that is how btrfs and ZFS report a
            // flipped bit.
            Err(error) => Self::Corrupt(error.to_string()),
        }
    }
}

/// How much recovery reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Skips the state of a machine on disk, so that the startup time does not grow with the size of the state.
    Header,
    Everything,
}

/// The result of [`compact_directory`](crate::backup::compact_directory).
///
/// The sizes leave out the holes of the file, as `du` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compacted {
    /// The size of the database before the compaction, in bytes.
    pub bytes_before: u64,
    /// Its size afterwards.
    pub bytes_after: u64,
}
