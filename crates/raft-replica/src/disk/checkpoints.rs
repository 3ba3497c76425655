//! The databases of a member with a machine on disk. Their checkpoints take the place of snapshots.
//!
//! A member usually has one database. A second one arrives from the leader, and both exist until the state machine
//! switches to the new one. That may never happen if the member's log catches up meanwhile.
//!
//! # Invariants
//!
//! - **A file with the name of a database contains a checkpoint.** It is created or received under another name.
//! - **The latest checkpoint is never removed.** A file is deleted only once the one in use contains a checkpoint that
//!   is at least as recent.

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

/// The minimum number of bytes that a step of the scrub verifies.
const MIN_SCRUB_BYTES: u64 = 2 << 20;

/// The maximum number of steps in a pass of the scrub. With one step every five seconds, that is about eleven hours.
const MAX_SCRUB_STEPS: u64 = 8_192;

/// Returns the store of a member with a machine on disk.
pub(crate) fn new_store<F: Files>(files: &MemberFiles<F>) -> SharedStore<F> {
    Arc::new(Checkpoints { files: files.clone(), state: Arc::default() })
}

/// The databases of a member. A clone can use them in another thread.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoints<F: Files> {
    files: MemberFiles<F>,
    /// Never locked during I/O.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    access: Access,
    databases: Vec<Arc<DatabaseFile>>,
    /// All volumes of this process, also those of incoming and removed files.
    volumes: Vec<Weak<Volume>>,
    temporary_files: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Access {
    /// Recovery or a tool reads or fills the directory. No database changes.
    #[default]
    Tool,
    /// A server uses the directory. The number is random.
    Server(u64),
}

impl<F: Files> SnapshotStore<F> for Checkpoints<F> {
    fn machine(&self) -> MachineKind {
        MachineKind::OnDisk
    }

    /// Continues with the database that contains the latest intact checkpoint.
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

    /// Ensures that the checkpoint is on the disk, since the previous process may have ended before it synced. Then
    /// removes all other databases.
    fn resume(&self, _: Option<SnapshotId>, seed: u64) -> io::Result<Option<SnapshotId>> {
        self.state.lock().access = Access::Server(seed);
        let Some(recovered) = self.latest_database() else { return Ok(None) };
        let name = Name::Database(recovered.origin());
        let volume = open_volume(&self.files, name)?;
        // If that sync failed, Linux may have evicted the checkpoint since recovery read it.
        if volume.fingerprint() != recovered.volume().fingerprint() {
            let path = self.files.path(name);
            let text = format!("{} has changed during the start; start again", path.display());
            return Err(io::Error::other(text));
        }
        volume.settle()?;
        self.files.remove_if(|other| other.is_database() && other != name)?;
        // The id of a checkpoint is new in each process.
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

    /// The database keeps its own position, so the offset only counts the steps.
    fn verify_part(&self, _: SnapshotId, offset: u64) -> Verified {
        Verified::of(self.scrub().map(|continues| continues.then_some(offset + 1)))
    }

    /// Checks the whole database, because its scrub may be in the middle of a pass.
    fn verify_suspect(&self, _: SnapshotId, _: u64) -> Verified {
        Verified::of(self.check().map(|()| None))
    }

    /// Syncs the database in use.
    fn prepare(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        // The second sync writes only the pages that changed during the first one.
        database.volume().prepare_commit()?;
        database.volume().prepare_commit()?;
        let last = database.checkpoint().last;
        self.files.remove_if(|name| name.is_superseded_by(last))
    }

    /// Turns the free pages of the database in use into holes. This reads the branches of its trees.
    ///
    /// They cannot simply count as free space, because redb may fill the holes of its file before it reuses a large free
    /// range.
    ///
    /// Fails with `ResourceBusy` while a read, a backup or a transfer from before the last checkpoint is open, and if
    /// the trim must give up its own view for lack of space.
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

    /// No checkpoint can happen meanwhile, so the view needs no side file, and thus no free space.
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

    /// Removes the databases that the one in use supersedes.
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

    /// Raises the fences of all volumes.
    fn close(&self) {
        let volumes = std::mem::take(&mut self.state.lock().volumes);
        for volume in volumes.iter().filter_map(Weak::upgrade) {
            volume.close();
        }
    }
}

impl<F: Files> Checkpoints<F> {
    /// Returns the checkpoints behind a store, or `None` if it belongs to a machine in memory.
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

    /// Returns the latest checkpoint, unless it includes no entry.
    pub(crate) fn latest_checkpoint(&self) -> Option<SnapshotId> {
        let id = self.latest_database()?.checkpoint();
        (id.last.index > Index::ZERO).then_some(id)
    }

    /// Opens a checkpoint. Fails with `NotFound` if a later one replaced it.
    pub(crate) fn freeze(&self, id: SnapshotId) -> io::Result<FrozenCheckpoint> {
        if let Some(database) = self.databases().into_iter().find(|it| it.checkpoint() == id) {
            let frozen = FrozenCheckpoint::new(database, self.access(), self.side_file()?);
            if frozen.id() == id {
                return Ok(frozen);
            }
        }
        Err(io::Error::new(ErrorKind::NotFound, "a later checkpoint has replaced this one"))
    }

    /// Verifies the next pages of the latest checkpoint, and marks a corrupt database. Returns whether the pass continues.
    ///
    /// Each step uses the current checkpoint, since a view that lasted for hours could double the size of the database.
    pub(super) fn scrub(&self) -> io::Result<bool> {
        let Some(database) = self.latest_database() else { return Ok(false) };
        // No block of a checkpoint is overwritten before the next one, so such a brief view needs no side file.
        let frozen = FrozenCheckpoint::new(Arc::clone(&database), self.access(), None);
        let bytes = MIN_SCRUB_BYTES.max(frozen.id().size / MAX_SCRUB_STEPS);
        database.drop_next_cached_slice(bytes)?;
        let next = frozen.verify_part(&database.scrub_position(), bytes)?;
        let continues = next.is_some();
        database.set_scrub_position(next.unwrap_or_default());
        Ok(continues)
    }

    /// Verifies all pages of the latest checkpoint at once, and marks a corrupt database.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(database) = self.latest_database() else { return Ok(()) };
        FrozenCheckpoint::new(database, self.access(), self.side_file()?).check()
    }

    /// Checks a received database, and makes its checkpoint count.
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
        // A server that stops during the check keeps the file.
        volume.check_fence()?;
        self.files.remove(name)?;
        Err(error)
    }

    /// Returns a temporary file for the blocks that a view saves. The file is already unlinked, so
    /// dropping it frees its space.
    fn side_file(&self) -> io::Result<Option<Box<dyn File>>> {
        if self.access() == Access::Tool {
            return Ok(None);
        }
        let name = self.temporary_name();
        let file = match self.files.create(name) {
            // A server must start on a full disk. The view works at least until the next checkpoint.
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
        // A repeated transfer replaced the file of the same name.
        state.databases.retain(|other| other.origin() != origin);
        state.databases.push(Arc::clone(&database));
        Ok(database)
    }

    /// Lets [`close`](Self::close) reach a volume.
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

/// A database that recovery read.
struct FoundDatabase {
    file: DatabaseFile,
    /// A server found corruption in the file, although its checkpoint is intact.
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

/// An incoming database, and the checkpoints that it joins when it is complete.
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
