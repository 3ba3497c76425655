//! Stores the snapshots of a member.
//!
//! The rest of the library sees only the trait [`SnapshotStore`], which has two implementations. For a state machine in
//! memory, [`files::SnapshotFiles`] writes each snapshot to its own file. For a state machine on disk, a snapshot is a
//! checkpoint of its database, and the module `disk` implements the trait.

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

/// A closure that does the slow part of freeing a database's unused disk space.
/// [`begin_trim`](SnapshotStore::begin_trim) returns the closure, and the caller runs it.
pub(crate) type PendingTrim = Box<dyn FnOnce() -> io::Result<()>>;

/// A shared handle to the snapshots of a member. The data directory stays locked for as long as a handle exists.
pub(crate) type SharedStore<F> = Arc<dyn SnapshotStore<F>>;

/// A function that creates the snapshot store for a member, given the kind of its state machine. The function does no
/// I/O.
pub(crate) type NewStore<F> = fn(&MemberFiles<F>, MachineKind) -> SharedStore<F>;

/// The request ids that a state machine on disk has stored in order to detect retried commands. Each row consists of a
/// request id, converted to a number, and the encoded data that is stored for that request.
pub(crate) type RequestRows = Vec<(u128, Vec<u8>)>;

/// The snapshots of a member. Any number of threads can use them.
///
/// [`prepare`](Self::prepare) and the methods below it do nothing by default. Only a state machine on disk needs them,
/// because its live state and its latest snapshot share one database file.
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

    /// Prepares the store for use by a running server, and returns the id under which the recovered snapshot is known
    /// from now on. A snapshot file keeps its id. A database checkpoint gets a new id in each process, derived from
    /// `seed`, so the caller must pass a random `seed`.
    fn resume(&self, recovered: Option<SnapshotId>, seed: u64) -> io::Result<Option<SnapshotId>>;

    /// Returns the latest snapshot that the directory contains now.
    fn latest(&self) -> io::Result<Option<SnapshotId>>;

    /// Begins the snapshot of a machine in memory. Write its content, then call [`finish`](SnapshotWriter::finish).
    fn create(&self, last: LogId) -> io::Result<SnapshotWriter<F>>;

    /// Opens the content of a snapshot for reading. Fails with `NotFound` if a later snapshot has replaced the
    /// requested one.
    fn open(&self, id: SnapshotId) -> io::Result<SnapshotContent>;

    /// Opens a snapshot in order to send it to another server. `NotFound` always means that a later snapshot has
    /// replaced the requested one. A file that is missing for any other reason gives a different error.
    fn open_outgoing(&self, id: SnapshotId) -> io::Result<Box<dyn Outgoing>>;

    /// Begins to receive a snapshot, or resumes an interrupted transfer of the same snapshot. Deletes any other
    /// snapshot that was only partly received.
    fn open_incoming(&self, id: SnapshotId) -> io::Result<Box<dyn Incoming>>;

    /// Checks one part of a snapshot for corruption, so that a large snapshot can be verified in small steps. Pass an
    /// `offset` of 0 for the first part, and then the offset that the previous call returned.
    fn verify_part(&self, id: SnapshotId, offset: u64) -> Verified;

    /// Verifies a part of a snapshot that is suspected to be corrupt, because reading the snapshot has failed.
    fn verify_suspect(&self, id: SnapshotId, offset: u64) -> Verified {
        self.verify_part(id, offset)
    }

    /// Does some of the next snapshot's work in advance, such as syncing the database. This shortens the time for which
    /// the state machine pauses when it takes that snapshot.
    fn prepare(&self) -> io::Result<()> {
        Ok(())
    }

    /// Begins a *trim*, which frees the disk space that the latest snapshot no longer needs, by punching holes into the
    /// database file. Returns the slow part of that work as a closure. The state machine may write and take checkpoints
    /// while the closure runs.
    ///
    /// Fails with `ResourceBusy` if the trim cannot run yet, for example because an open read still uses the pages.
    /// Fails with `Unsupported` if the file system does not support holes.
    fn begin_trim(&self) -> io::Result<PendingTrim> {
        Ok(Box::new(|| Ok(())))
    }

    /// Frees the database's unused disk space in one call, by calling `begin_trim` and running the closure that it
    /// returns.
    fn trim(&self) -> io::Result<()> {
        self.begin_trim()?()
    }

    /// Frees unused space in the database even if a backup, a transfer or another trim is still reading an earlier
    /// snapshot. Those readers then fail, which is better than a full disk that stops the server. Only the apply thread
    /// may call this.
    fn force_trim(&self) -> io::Result<()> {
        Ok(())
    }

    /// Shrinks the database of a stopped server as far as possible. Returns `None` if the store has no database.
    fn compact(&self) -> io::Result<Option<Compacted>> {
        Ok(None)
    }

    /// Returns the request ids that the database stores in order to detect retried commands. The result is empty for a
    /// state machine in memory, which keeps these ids in the header of its snapshot.
    fn request_rows(&self) -> io::Result<RequestRows> {
        Ok(Vec::new())
    }

    /// Removes obsolete files, and fails if the database file has had an I/O error or was deleted. The log maintenance
    /// calls this periodically, so that even an idle server notices such a failure and stops.
    fn maintain(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the disk space in bytes that the database occupies, or 0 if there is no database.
    fn state_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    /// Returns the total and the free space of the file system that holds the database. Returns `None` for a state
    /// machine in memory, or if the file system does not report its space.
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
    /// The name of the file that holds every snapshot, if the store reuses one file, as a database does. Recovery names
    /// this file in its error if the log shows that a later snapshot than `id` once existed.
    pub reused_file: Option<Name>,
    /// The first corruption that was found.
    pub corruption: Option<Corruption>,
}

impl FoundSnapshot {
    pub(crate) fn report(&mut self, corruption: Corruption) {
        self.corruption.get_or_insert(corruption);
    }
}

/// The content of a snapshot, opened for reading. The content stays readable even after a newer snapshot has replaced
/// this one.
pub(crate) struct SnapshotContent {
    /// A reader for the library's `SnapshotHeader`. For a state machine in memory, the application's state follows the
    /// header.
    pub bytes: Box<dyn Read + Send>,
    /// The state of a machine on disk.
    pub pieces: Option<Box<dyn Pieces>>,
}

/// Reads the database file of a state machine on disk, piece by piece. The length of the file is the
/// [size](SnapshotId::size) in the snapshot's id.
pub(crate) trait Pieces: Any + Send {
    /// Returns the pieces of the whole file in order. Yields an error if the pages of the database are inconsistent,
    /// because a restore would reject such a file.
    fn read_all(&self) -> Box<dyn Iterator<Item = io::Result<Piece>> + '_>;
}

/// A snapshot that is being sent to another server. It stays readable even after a newer snapshot has replaced it.
pub(crate) trait Outgoing: Debug + Send {
    fn id(&self) -> SnapshotId;

    /// Returns the data for one chunk of the transfer. For a snapshot file, the data is the raw bytes of the range. For
    /// a database, it is an encoded [`Piece`].
    fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// A snapshot that is being received. After an I/O error, the caller must drop this value and call `open_incoming`
/// again.
pub(crate) trait Incoming: Debug + Send {
    fn id(&self) -> SnapshotId;

    /// Returns how many bytes of the snapshot have arrived.
    fn received(&self) -> u64;

    /// Returns whether the partly received file still exists. The file is deleted if this server stores a snapshot that
    /// is at least as recent while the transfer is in progress.
    fn is_in_place(&self) -> io::Result<bool>;

    /// Appends those bytes of a chunk that have not been received yet. Ignores a chunk that starts beyond the received
    /// bytes, because it would leave a gap. An empty chunk writes nothing: the sender uses it to ask how much has
    /// arrived.
    fn write_chunk(&mut self, offset: u64, data: &Bytes) -> io::Result<()>;

    /// Verifies the snapshot, and makes it durable.
    ///
    /// Fails with `InvalidData` if the snapshot is corrupt. In that case the received data is discarded, and the next
    /// transfer starts from the first byte.
    fn finish(self: Box<Self>) -> io::Result<()>;
}

/// The result of checking one part of a snapshot for corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verified {
    /// The part is intact, and ends at this offset.
    UpTo(u64),
    /// The part is intact, and it is the last part of the snapshot.
    ToEnd,
    /// The file is missing, corrupt or unreadable.
    Corrupt(String),
    /// The part could not be verified now, and should be tried again later. Either the process ran out of file
    /// descriptors, or the disk lacks the space to keep a stable view of the database while it is read.
    Postponed,
}

impl Verified {
    /// Converts an `io::Result` into a `Verified`. `Ok(Some(end))` stands for an intact part that ends at the offset
    /// `end`, and `Ok(None)` for an intact last part.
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

/// Selects how much of a snapshot recovery reads and verifies.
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
    /// The size of the database after the compaction, in bytes.
    pub bytes_after: u64,
}
