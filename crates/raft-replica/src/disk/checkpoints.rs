//! The databases of a member with a machine on disk. Their checkpoints take the place of snapshots.
//!
//! A member usually has one database. A second one arrives from the leader, and both exist until the state machine has
//! switched to it. That may never happen if the member's log catches up meanwhile.
//!
//! # Invariants
//!
//! - **A file with the name of a database has a checkpoint.** It is created or received under another name.
//! - **The latest checkpoint is never removed.** A file is deleted only once the one in use has a checkpoint that is at
//!   least as recent.

mod frozen;
mod incoming;
mod piece;

use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub(crate) use self::frozen::FrozenCheckpoint;
pub(crate) use self::incoming::IncomingDatabase;
pub(crate) use self::piece::Piece;
use super::adapter;
use super::file::DatabaseFile;
use super::tree;
use super::volume::Volume;
use crate::id::{Index, LogId, MachineKind, SnapshotId};
use crate::storage::error::is_shortage;
use crate::storage::files::{DiskSpace, File, Files};
use crate::storage::names::{MemberFiles, Name};

/// The minimum number of bytes that a step of the scrub verifies.
const MIN_SCRUB_BYTES: u64 = 2 << 20;

/// The maximum number of steps in a pass of the scrub. With one step every five seconds, that is about eleven hours.
const MAX_SCRUB_STEPS: u64 = 8_192;

/// The databases of a member. A clone can use them in another thread.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoints<F: Files> {
    files: MemberFiles<F>,
    access: Access,
    /// Never locked during I/O.
    state: Arc<Mutex<State>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A tool reads or fills the directory. No database changes.
    Tool,
    /// A server uses the directory. The number is random.
    Server(u64),
}

#[derive(Debug, Default)]
struct State {
    databases: Vec<Arc<DatabaseFile>>,
    /// All volumes of this process, also those of incoming and removed files.
    volumes: Vec<Weak<Volume>>,
    temporary_files: u64,
}

/// A database that recovery has found.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundDatabase {
    pub origin: LogId,
    pub checkpoint: SnapshotId,
    /// A server has found corruption in the file, although its checkpoint is intact.
    pub is_marked: bool,
    fingerprint: u64,
}

/// How much of a database recovery reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Only the library's part, so that a start does not take longer with a larger state.
    Header,
    Everything,
}

impl FoundDatabase {
    /// Reads a database without changing it. Fails with `InvalidData` if it is unusable.
    pub(crate) fn read(
        files: &MemberFiles<impl Files>,
        origin: LogId,
        depth: Depth,
    ) -> io::Result<Self> {
        let volume = open_volume(files, Name::Database(origin))?;
        let is_marked = volume.is_marked()?;
        let view = volume.freeze(None);
        let last = adapter::read_checkpoint(&view)?.last;
        if depth == Depth::Everything {
            tree::check(&view)?;
        }
        let checkpoint = SnapshotId { last, size: view.length(), nonce: Some(0) };
        Ok(Self { origin, checkpoint, is_marked, fingerprint: volume.fingerprint() })
    }

    /// Ensures that the checkpoint is on the disk. The previous process may have ended before it synced.
    pub(crate) fn settle(self, files: &MemberFiles<impl Files>) -> io::Result<()> {
        let name = Name::Database(self.origin);
        let volume = open_volume(files, name)?;
        // If that sync has failed, Linux may have evicted the checkpoint since recovery has read it.
        if volume.fingerprint() != self.fingerprint {
            let path = files.path(name);
            let text = format!("{} has changed during the start; start again", path.display());
            return Err(io::Error::other(text));
        }
        volume.settle()
    }
}

impl<F: Files> Checkpoints<F> {
    /// Continues with the database that recovery has found, if there is one. Returns `None` for a machine in memory.
    pub(crate) fn open(
        files: &MemberFiles<F>,
        machine: MachineKind,
        found: Option<FoundDatabase>,
        access: Access,
    ) -> io::Result<Option<Self>> {
        if machine == MachineKind::InMemory {
            return Ok(None);
        }
        let checkpoints = Self { files: files.clone(), access, state: Arc::default() };
        if let Some(FoundDatabase { origin, checkpoint, .. }) = found {
            checkpoints
                .add(origin, SnapshotId { nonce: Some(checkpoints.seed()), ..checkpoint })?;
        }
        Ok(Some(checkpoints))
    }

    /// Returns the database with the latest checkpoint. Creates an empty one if the member has none yet.
    #[cfg_attr(not(feature = "redb"), expect(dead_code, reason = "only a disk machine needs it"))]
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
    pub(crate) fn latest(&self) -> Option<SnapshotId> {
        let id = self.latest_database()?.checkpoint();
        (id.last.index > Index::ZERO).then_some(id)
    }

    /// Opens a checkpoint. Fails with `NotFound` if a later one has replaced it.
    pub(crate) fn freeze(&self, id: SnapshotId) -> io::Result<FrozenCheckpoint> {
        if let Some(database) = self.databases().into_iter().find(|it| it.checkpoint() == id) {
            let frozen = FrozenCheckpoint::new(database, self.access, self.side_file()?);
            if frozen.id() == id {
                return Ok(frozen);
            }
        }
        Err(io::Error::new(ErrorKind::NotFound, "a later checkpoint has replaced this one"))
    }

    /// Begins to receive a database, or continues an earlier attempt. Deletes other incomplete ones.
    pub(crate) fn receive(&self, id: SnapshotId) -> io::Result<IncomingDatabase> {
        let incoming = IncomingDatabase::open(&self.files, id)?;
        self.register(incoming.volume());
        Ok(incoming)
    }

    /// Checks a database that has arrived, and makes its checkpoint count.
    ///
    /// Fails with `InvalidData` if the file is corrupt. The next attempt then begins at its start.
    pub(crate) fn finish(&self, incoming: IncomingDatabase) -> io::Result<()> {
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

    /// Returns how many bytes of the disk the latest database takes.
    pub(crate) fn allocated_size(&self) -> io::Result<u64> {
        self.latest_database().map_or(Ok(0), |database| database.volume().allocated_size())
    }

    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        self.files.directory.disk_space()
    }

    /// Syncs the database in use, so that its next checkpoint pauses the state machine only briefly.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        // The second sync has only the pages that have changed during the first one.
        database.volume().prepare_commit()?;
        database.volume().prepare_commit()?;
        let last = database.checkpoint().last;
        self.files.remove_if(|name| name.is_superseded_by(last))
    }

    /// Verifies the next pages of the latest checkpoint, and marks a corrupt database. Returns whether the pass continues.
    ///
    /// Each step uses the current checkpoint, since a view that lasted for hours could double the size of the database.
    pub(crate) fn scrub(&self) -> io::Result<bool> {
        let Some(database) = self.latest_database() else { return Ok(false) };
        // No block of a checkpoint is overwritten before the next one, so such a brief view needs no side file.
        let frozen = FrozenCheckpoint::new(Arc::clone(&database), self.access, None);
        let bytes = MIN_SCRUB_BYTES.max(frozen.id().size / MAX_SCRUB_STEPS);
        let next = frozen.verify_part(&database.scrub_position(), bytes)?;
        let continues = next.is_some();
        database.set_scrub_position(next.unwrap_or_default());
        Ok(continues)
    }

    /// Verifies all pages of the latest checkpoint at once, and marks a corrupt database.
    pub(crate) fn check(&self) -> io::Result<()> {
        let Some(database) = self.latest_database() else { return Ok(()) };
        FrozenCheckpoint::new(database, self.access, self.side_file()?).check()
    }

    /// Turns the free pages of the database in use into holes. This reads the branches of its trees.
    ///
    /// They cannot simply count as free space, because redb may fill the holes of its file before it reuses a large free
    /// range.
    ///
    /// Fails with `ResourceBusy` while a read, a backup or a transfer from before the last checkpoint is open, and if
    /// the trim has to give up its own view for lack of space.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        database.trim(self.side_file()?)
    }

    /// Trims the database although a backup, a transfer or another trim still reads an earlier checkpoint. These fail,
    /// which is better than a full disk that stops the server.
    ///
    /// Only the thread that takes checkpoints may call this. The view then needs no side file, and so no free space.
    pub(crate) fn force_trim(&self) -> io::Result<()> {
        let Some(database) = self.in_use() else { return Ok(()) };
        database.volume().end_outdated_views("the server needs its disk space");
        database.trim(None)
    }

    /// Removes the databases that the one in use has overtaken.
    ///
    /// Fails if that one was deleted or has failed. A server whose queries fail thus stops, even if no command arrives.
    pub(crate) fn maintain_log(&self) -> io::Result<()> {
        let Some(in_use) = self.in_use() else { return Ok(()) };
        in_use.volume().check_failure()?;
        if !in_use.volume().is_in_place()? {
            return Err(self
                .files
                .displaced(&Name::Database(in_use.origin()).of(self.files.member)));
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

    /// Raises all fences. Call this before the directory is unlocked.
    pub(crate) fn close(&self) {
        let volumes = std::mem::take(&mut self.state.lock().volumes);
        for volume in volumes.iter().filter_map(Weak::upgrade) {
            volume.close();
        }
    }

    /// Returns a temporary file for the blocks that a view saves. The file is already unlinked, so
    /// dropping it frees its space.
    fn side_file(&self) -> io::Result<Option<Box<dyn File>>> {
        if self.access == Access::Tool {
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
        // A repeated transfer has replaced the file of the same name.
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

    fn seed(&self) -> u64 {
        match self.access {
            Access::Tool => 0,
            Access::Server(seed) => seed,
        }
    }
}

fn open_volume(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Arc<Volume>> {
    Volume::open(Box::new(files.open(name)?), files.path(name))
}
