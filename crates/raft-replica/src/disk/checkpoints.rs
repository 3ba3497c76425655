//! Manages the database files of a member whose state machine is on disk. For such a member, the checkpoints of the
//! database serve as Raft snapshots.
//!
//! A member usually has one database. When the leader sends it a second one, both exist until the state machine
//! switches to the new database. The switch may never happen if the member's log catches up in the meantime.
//!
//! # Invariants
//!
//! - **A file with the name of a database contains a checkpoint.** While a database is being created or received, its
//!   file has a different name.
//! - **The latest checkpoint is never removed.** A database file is deleted only when the database in use has a
//!   checkpoint that is at least as recent.

mod frozen;
mod incoming;
pub(super) mod piece;

use std::any::Any;
use std::io::{self, Cursor, ErrorKind};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rustix::io::Errno;

pub(super) use self::frozen::FrozenCheckpoint;
use self::incoming::IncomingDatabase;
use super::file::DatabaseFile;
use super::volume::Volume;
use super::{adapter, compact, tree};
use crate::encoding::decode;
use crate::id::{Index, LogId, MachineKind, SnapshotId};
use crate::storage::error::{error_code, is_shortage, other_kind_of_leader};
use crate::storage::files::{DiskSpace, File, Files};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::salvage::Salvage;
use crate::storage::snapshots::files::SnapshotWriter;
use crate::storage::snapshots::{Depth, FoundSnapshot, SnapshotStore};
use crate::storage::{
    Compacted, Incoming, Outgoing, PendingTrim, RequestRows, SharedStore, SnapshotContent, Verified,
};

/// The minimum number of bytes that one step of the scrub (the background check for corruption) verifies.
const MIN_SCRUB_BYTES: u64 = 2 << 20;

/// The maximum number of steps that the scrub takes to verify the whole database. A larger database gets larger steps.
/// With one step every five seconds, a pass takes at most about eleven hours.
const MAX_SCRUB_STEPS: u64 = 8_192;

/// Creates the snapshot store for a member whose state machine is on disk.
pub(crate) fn new_store<F: Files>(files: &MemberFiles<F>) -> SharedStore<F> {
    Arc::new(Checkpoints { files: files.clone(), state: Arc::default() })
}

/// The database files of a member. Clones share the same state, and can be used from different threads.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoints<F: Files> {
    files: MemberFiles<F>,
    /// This lock is never held during I/O.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    access: Access,
    databases: Vec<Arc<DatabaseFile>>,
    /// The volumes that `close` must close. They include those of files that are still being received, and of files
    /// that were deleted but are still open.
    volumes: Vec<Weak<Volume>>,
    temporary_files: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Access {
    /// The directory is being used by startup recovery, or by a tool such as a backup or a restore. No state machine is
    /// writing to a database.
    #[default]
    Tool,
    /// A running server uses the directory. The value is a random seed, from which the ids of checkpoints are derived.
    Server(u64),
}

impl<F: Files> SnapshotStore<F> for Checkpoints<F> {
    fn machine(&self) -> MachineKind {
        MachineKind::OnDisk
    }

    /// Selects the database that contains the latest intact checkpoint.
    fn recover(
        &self,
        names: &[Name],
        depth: Depth,
        salvage: &mut Salvage,
    ) -> io::Result<FoundSnapshot> {
        let mut found = FoundSnapshot::default();
        let mut intact = Vec::new();
        for &name in names {
            let Name::Database(origin) = name else { continue };
            let verified = FoundDatabase::read(&self.files, origin, depth);
            match salvage.find_corruption(&self.files, name, verified)? {
                Ok(FoundDatabase { file, is_marked }) => {
                    if is_marked {
                        found.report(self.files.corruption(name, 0));
                    }
                    intact.push(Arc::new(file));
                }
                Err(corruption) => found.report(corruption),
            }
        }
        let latest = intact.into_iter().max_by_key(|database| database.checkpoint().last.index);
        found.reused_file = latest.as_ref().map(|database| Name::Database(database.origin()));
        self.state.lock().databases = Vec::from_iter(latest);
        found.id = self.latest_checkpoint();
        Ok(found)
    }

    /// Makes the recovered checkpoint durable, because the previous process may have ended before it synced the file.
    /// Then removes all other databases.
    fn resume(&self, _: Option<SnapshotId>, seed: u64) -> io::Result<Option<SnapshotId>> {
        self.state.lock().access = Access::Server(seed);
        let Some(recovered) = self.latest_database() else { return Ok(None) };
        let name = Name::Database(recovered.origin());
        let volume = open_volume(&self.files, name)?;
        // Check that the file still contains the checkpoint that recovery read. If the previous process failed to sync,
        // that checkpoint existed only in the page cache, and Linux may have evicted it since.
        if volume.fingerprint() != recovered.volume().fingerprint() {
            let path = self.files.path(name);
            let text = format!("{} has changed during the start; start again", path.display());
            return Err(io::Error::other(text));
        }
        volume.settle()?;
        self.files.remove_if(|other| other.is_database() && other != name)?;
        // Give the checkpoint a new id, based on this process's seed.
        self.add(recovered.origin(), SnapshotId { nonce: Some(seed), ..recovered.checkpoint() })?;
        Ok(self.latest_checkpoint())
    }

    fn latest(&self) -> io::Result<Option<SnapshotId>> {
        Ok(self.latest_checkpoint())
    }

    fn create(&self, _: LogId) -> io::Result<SnapshotWriter<F>> {
        Err(io::Error::new(ErrorKind::Unsupported, "a machine on disk takes its own checkpoints"))
    }

    fn open(&self, id: SnapshotId) -> io::Result<SnapshotContent> {
        let checkpoint = self.freeze(id)?;
        let header = Cursor::new(checkpoint.header()?);
        Ok(SnapshotContent { bytes: Box::new(header), pieces: Some(Box::new(checkpoint)) })
    }

    fn open_outgoing(&self, id: SnapshotId) -> io::Result<Box<dyn Outgoing>> {
        Ok(Box::new(self.freeze(id)?))
    }

    fn open_incoming(&self, id: SnapshotId) -> io::Result<Box<dyn Incoming>> {
        if !id.is_checkpoint() {
            return Err(other_kind_of_leader());
        }
        let database = IncomingDatabase::open(&self.files, id)?;
        self.register(database.volume());
        Ok(Box::new(Transfer { database, checkpoints: self.clone() }))
    }

    /// Runs one step of the scrub. The database file stores the scrub's position itself, so `offset` is only a step
    /// counter.
    fn verify_part(&self, _: SnapshotId, offset: u64) -> Verified {
        Verified::of(self.scrub().map(|continues| continues.then_some(offset + 1)))
    }

    /// Verifies the whole database at once. Continuing the scrub would not be enough, because its current pass may
    /// already be past the corrupt page.
    fn verify_suspect(&self, _: SnapshotId, _: u64) -> Verified {
        Verified::of(self.check().map(|()| None))
    }

    /// Syncs the database in use, so that the next checkpoint has less to write. Also removes the files that the
    /// current checkpoint has made obsolete.
    fn prepare(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        // Sync twice, because the state machine keeps writing during the first sync. The second sync writes only those
        // new pages, so it is quicker and leaves even less for the checkpoint.
        let volume = database.volume();
        volume.run_until_closed(|| {
            volume.prepare_commit()?;
            volume.prepare_commit()
        })?;
        let last = database.checkpoint().last;
        self.files.remove_if(|name| name.is_superseded_by(last))
    }

    /// Begins to turn the free pages of the database in use into holes. To find the free pages, the trim reads the
    /// branch pages of all B+trees.
    ///
    /// It would not be enough to count the free pages as available disk space. redb may write into existing holes,
    /// which takes new space, before it reuses a large range of free pages.
    ///
    /// Fails with `ResourceBusy` while a read, a backup or a transfer that began before the last checkpoint is still
    /// open. The same error occurs if the disk becomes so full that the trim's own view of the checkpoint is ended.
    fn begin_trim(&self) -> io::Result<PendingTrim> {
        let explain = |error: io::Error| {
            let text = format!("the database cannot give its free pages back: {error}");
            match error_code(&error) {
                Some(Errno::NOTSUP) => io::Error::new(ErrorKind::Unsupported, text),
                _ => io::Error::new(error.kind(), text),
            }
        };

        let Some(database) = self.in_use() else { return Ok(Box::new(|| Ok(()))) };
        let finish =
            self.side_file().and_then(|side| database.begin_trim(side)).map_err(explain)?;
        Ok(Box::new(move || finish().map_err(explain)))
    }

    /// Ends the views of older checkpoints, and then trims the database. The caller is the thread that takes
    /// checkpoints, so the current checkpoint cannot be overwritten during the call. The trim therefore needs no side
    /// file to save overwritten blocks in, and works on a full disk.
    fn force_trim(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        database.volume().end_outdated_views("the server needs its disk space");
        database.begin_trim(None)?()
    }

    fn compact(&self) -> io::Result<Option<Compacted>> {
        let Some(database) = self.latest_database() else { return Ok(None) };
        compact::compact(&self.files, Name::Database(database.origin())).map(Some)
    }

    fn request_rows(&self) -> io::Result<RequestRows> {
        let Some(latest) = self.latest_checkpoint() else { return Ok(Vec::new()) };
        self.freeze(latest)?.request_rows()
    }

    /// Fails if the database in use has had an error, or if its file was deleted or replaced. Otherwise removes the
    /// other databases that are no more recent than it.
    fn maintain(&self) -> io::Result<()> {
        let Some(in_use) = self.in_use() else { return Ok(()) };
        in_use.volume().check_failure()?;
        if !in_use.volume().is_in_place()? {
            let name = Name::Database(in_use.origin()).of(self.files.member);
            return Err(self.files.displaced(&name));
        }
        for other in self.databases() {
            let is_other = !Arc::ptr_eq(&other, &in_use);
            if is_other && other.origin().index <= in_use.checkpoint().last.index {
                self.files.remove(Name::Database(other.origin()))?;
                self.state.lock().databases.retain(|kept| !Arc::ptr_eq(kept, &other));
            }
        }
        Ok(())
    }

    fn state_bytes(&self) -> io::Result<u64> {
        self.latest_database().map_or(Ok(0), |database| database.volume().allocated_size())
    }

    fn space_for_state(&self) -> Option<DiskSpace> {
        self.files.directory.disk_space()
    }

    /// Closes all volumes, so that their further reads and writes fail.
    fn close(&self) {
        let volumes = std::mem::take(&mut self.state.lock().volumes);
        for volume in volumes.iter().filter_map(Weak::upgrade) {
            volume.close();
        }
    }
}

impl<F: Files> Checkpoints<F> {
    /// Downcasts a snapshot store to this type. Returns `None` if the store belongs to a state machine in memory.
    pub(crate) fn of(store: &SharedStore<F>) -> Option<&Self> {
        let store: &dyn Any = &**store;
        store.downcast_ref()
    }

    /// Returns the database with the latest checkpoint. Creates an empty one if the member has none yet.
    pub(crate) fn open_or_create(&self) -> io::Result<Arc<DatabaseFile>> {
        if let Some(database) = self.latest_database() {
            return Ok(database);
        }
        let origin = LogId::default();
        let temporary = self.temporary_name();
        let file = Box::new(self.files.create(temporary)?);
        let volume = Volume::create(file, self.files.path(temporary))?;
        adapter::create(&volume)?;
        self.files.rename(temporary, Name::Database(origin))?;
        self.add(
            origin,
            SnapshotId { last: origin, size: volume.length(), nonce: Some(self.seed()) },
        )
    }

    /// Returns the id of the latest checkpoint. Returns `None` if there is no database, or if its checkpoint is the
    /// initial one, which includes no entry.
    pub(crate) fn latest_checkpoint(&self) -> Option<SnapshotId> {
        let id = self.latest_database()?.checkpoint();
        (id.last.index > Index::ZERO).then_some(id)
    }

    /// Opens a checkpoint for reading. Fails with `NotFound` if a later checkpoint has replaced it.
    pub(crate) fn freeze(&self, id: SnapshotId) -> io::Result<FrozenCheckpoint> {
        if let Some(database) = self.databases().into_iter().find(|it| it.checkpoint() == id) {
            let frozen = FrozenCheckpoint::new(database, self.access(), self.side_file()?);
            if frozen.id() == id {
                return Ok(frozen);
            }
        }
        Err(io::Error::new(ErrorKind::NotFound, "a later checkpoint has replaced this one"))
    }

    /// Runs one step of the scrub: verifies the next pages of the latest checkpoint, and marks the file if it is
    /// corrupt. Returns `false` when the pass has reached the end of the database.
    ///
    /// Each step opens the checkpoint that is current at that time. Keeping one view open for a whole pass, which takes
    /// hours, could double the disk usage, because a view keeps a copy of each block that is overwritten.
    pub(super) fn scrub(&self) -> io::Result<bool> {
        let Some(database) = self.latest_database() else { return Ok(false) };
        // This view needs no side file to save overwritten blocks in. It is open only briefly, and the blocks of a
        // checkpoint are not overwritten until the next checkpoint has been taken.
        let frozen = FrozenCheckpoint::new(Arc::clone(&database), self.access(), None);
        let bytes = MIN_SCRUB_BYTES.max(frozen.id().size / MAX_SCRUB_STEPS);
        database.drop_next_cached_slice(bytes)?;
        let next = frozen.verify_part(&database.scrub_position(), bytes)?;
        let continues = next.is_some();
        database.set_scrub_position(next.unwrap_or_default());
        Ok(continues)
    }

    /// Verifies all pages of the latest checkpoint in one call, and marks the file if it is corrupt.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(database) = self.latest_database() else { return Ok(()) };
        FrozenCheckpoint::new(database, self.access(), self.side_file()?).check()
    }

    /// Verifies a completely received database, gives its file the final name, and adds it to the member's databases.
    /// If the verification fails, the file is deleted, unless the volume has been closed in the meantime.
    fn finish(&self, incoming: IncomingDatabase) -> io::Result<()> {
        let id = incoming.id();
        let name = incoming.name();
        let volume = incoming.complete()?;
        let view = volume.freeze(None);
        let checked = tree::check(&view).and_then(|()| adapter::read_checkpoint(&view));
        let error = match checked {
            Ok(checkpoint) if checkpoint.last == id.last && view.length() == id.size => {
                self.files.rename(name, Name::Database(id.last))?;
                return self.add(id.last, id).map(drop);
            }
            Ok(_) => self.files.corruption(name, 0).into(),
            Err(error) => error,
        };
        // If the check failed because the server is stopping and has closed the volume, keep the file: it may be
        // intact.
        volume.check_fence()?;
        self.files.remove(name)?;
        Err(error)
    }

    /// Creates a *side file*, in which a view saves the old content of overwritten blocks. The file is already
    /// unlinked, so dropping it frees its space. Returns `None` if no server is running, or if the disk is full.
    fn side_file(&self) -> io::Result<Option<Box<dyn File>>> {
        if self.access() == Access::Tool {
            return Ok(None);
        }
        let name = self.temporary_name();
        let file = match self.files.create(name) {
            // Continue without a side file, because a server must be able to start on a full disk. The view still works
            // at least until the next checkpoint.
            Err(error) if is_shortage(&error) => return Ok(None),
            result => result?,
        };
        self.files.remove(name)?;
        Ok(Some(Box::new(file)))
    }

    fn add(&self, origin: LogId, id: SnapshotId) -> io::Result<Arc<DatabaseFile>> {
        let volume = open_volume(&self.files, Name::Database(origin))?;
        self.register(&volume);
        let database = Arc::new(DatabaseFile::new(origin, volume, id, self.seed()));
        let mut state = self.state.lock();
        // If the same database was transferred twice, the new file has replaced the earlier one of the same name.
        // Forget the earlier one.
        state.databases.retain(|other| other.origin() != origin);
        state.databases.push(Arc::clone(&database));
        Ok(database)
    }

    /// Records a volume, so that [`close`](Self::close) closes it too.
    fn register(&self, volume: &Arc<Volume>) {
        let mut state = self.state.lock();
        state.volumes.retain(|volume| volume.strong_count() > 0);
        state.volumes.push(Arc::downgrade(volume));
    }

    fn databases(&self) -> Vec<Arc<DatabaseFile>> {
        self.state.lock().databases.clone()
    }

    fn latest_database(&self) -> Option<Arc<DatabaseFile>> {
        let databases = self.databases().into_iter();
        databases.max_by_key(|database| (database.checkpoint().last.index, database.is_in_use()))
    }

    fn in_use(&self) -> Option<Arc<DatabaseFile>> {
        let used = self.databases().into_iter().filter(|database| database.is_in_use());
        used.max_by_key(|database| database.origin().index)
    }

    fn temporary_name(&self) -> Name {
        let mut state = self.state.lock();
        state.temporary_files += 1;
        Name::NewSnapshot(state.temporary_files)
    }

    fn access(&self) -> Access {
        self.state.lock().access
    }

    fn seed(&self) -> u64 {
        match self.access() {
            Access::Tool => 0,
            Access::Server(seed) => seed,
        }
    }
}

/// A database that was found in the directory during recovery.
struct FoundDatabase {
    file: DatabaseFile,
    /// Whether an earlier process marked the file as corrupt. This can be set even though recovery was able to read the
    /// checkpoint.
    is_marked: bool,
}

impl FoundDatabase {
    /// Reads a database without changing it. Fails with `InvalidData` if it is unusable.
    fn read(files: &MemberFiles<impl Files>, origin: LogId, depth: Depth) -> io::Result<Self> {
        let volume = open_volume(files, Name::Database(origin))?;
        let is_marked = volume.is_marked()?;
        let view = volume.freeze(None);
        let last = adapter::read_checkpoint(&view)?.last;
        if depth == Depth::Everything {
            tree::check(&view)?;
        }
        let checkpoint = SnapshotId { last, size: view.length(), nonce: Some(0) };
        Ok(Self { file: DatabaseFile::new(origin, volume, checkpoint, 0), is_marked })
    }
}

/// A database that is being received, together with the store to which it is added when the transfer is complete.
#[derive(Debug)]
struct Transfer<F: Files> {
    database: IncomingDatabase,
    checkpoints: Checkpoints<F>,
}

impl<F: Files> Incoming for Transfer<F> {
    fn id(&self) -> SnapshotId {
        self.database.id()
    }

    fn received(&self) -> u64 {
        self.database.received()
    }

    fn is_in_place(&self) -> io::Result<bool> {
        self.database.volume().is_in_place()
    }

    fn write_chunk(&mut self, offset: u64, data: &Bytes) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let piece = decode(data).map_err(io::Error::other)?;
        self.database.write(offset, &piece)
    }

    fn finish(self: Box<Self>) -> io::Result<()> {
        self.checkpoints.finish(self.database)
    }
}

fn open_volume(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Arc<Volume>> {
    Volume::open(Box::new(files.open(name)?), files.path(name))
}
