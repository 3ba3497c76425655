//! The file below a database. It adds a tree of checksums, atomic commits, frozen views, and a fence.
//!
//! The database sees a header, and a sequence of blocks of 4 KiB. [`layout`] places them in the file, and [`checksums`]
//! describes the tree.
//!
//! # Invariants
//!
//! - **A read returns the last bytes that were written to the block, or fails.** The expected checksum comes from
//!   memory, or from a table whose own checksum is in memory. That also reveals a block that the disk lost together
//!   with its table.
//! - **The last commit stays intact until the next one is durable.** The database never overwrites a page of its
//!   checkpoint. The tables and the index exist in two copies each, and only the spare copy changes.
//! - **Only a disk that works can prove corruption.** See [`Volume::confirm`].
//! - **Nothing reaches the file after the fence.** redb makes all commits durable when it closes. The file would then
//!   contain commands after the position of its checkpoint, and the next process would apply them again.

pub(crate) mod blocks;
mod checksums;
mod layout;
mod saved;
mod view;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::{Mutex, ReentrantMutex};
use rustix::io::Errno;

use self::blocks::{BLOCK, BLOCK_BYTES, BlockSet, is_zero};
use self::checksums::{BlockChecksum, BlockSource, ChecksumTable, Commit, TableIndex};
use self::saved::Saved;
pub(crate) use self::view::View;
use crate::storage::error::{
    Corruption, READ_ATTEMPTS, error_code, is_disk_error, is_shortage, with_offset,
};
use crate::storage::files::File;

/// The size of the largest unit in Linux's page cache. The kernel drops a unit only if a request covers all of it.
const FOLIO_BYTES: u64 = 2 << 20;

/// The open views of a volume.
type Views = Vec<Weak<Mutex<Saved>>>;

/// The file of a database. Any number of threads can use it. A thread takes the locks in the order of their fields.
#[derive(Debug)]
pub(crate) struct Volume {
    file: Box<dyn File>,
    path: PathBuf,
    /// Locked during a sync, and while tables or the index are written.
    syncing: ReentrantMutex<()>,
    /// Locked during each change of the file.
    views: Mutex<Views>,
    /// Never locked during I/O.
    state: Mutex<State>,
    fence: OnceLock<Fence>,
}

#[derive(Debug)]
struct State {
    commit: Arc<Commit>,
    /// The latest table of each group. It differs from the index of the commit where a spare copy was written.
    index: TableIndex,
    /// The checksums that are in no table yet, by the number of their block. Collecting them saves a write for each
    /// page.
    pending: BTreeMap<u64, BlockChecksum>,
    written: BlockSet,
    /// An earlier process may have written blocks after its last commit. These take space although their tables list them
    /// as holes, until the first trim frees them.
    may_have_stray_blocks: bool,
}

/// A block that matches our checksum, but that redb or our parser of its pages rejects.
///
/// This is not [`Corruption`], because the disk returned what was written. A bug could cause it on all servers at once,
/// so the server stops, but keeps its data.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} has an invalid page at byte {offset}, although the disk returned what was written. The cause is a bug or \
     faulty memory. If the other servers work, start this one with an empty data directory"
)]
struct InvalidPage {
    path: PathBuf,
    offset: u64,
}

/// Why all operations fail.
#[derive(Debug)]
enum Fence {
    Closed,
    Failed(String),
}

impl Volume {
    /// Starts a volume in an empty file, which can be opened after the first commit. `path` is for messages.
    pub(crate) fn create(file: Box<dyn File>, path: PathBuf) -> io::Result<Arc<Self>> {
        // The mark must not need free space later.
        file.write_at(&[0; layout::PREAMBLE], 0)?;
        Ok(Self::new(file, path, Commit::default()))
    }

    /// Continues from the last commit in a file. Fails with [`Corruption`] if that commit is unreadable.
    pub(crate) fn open(file: Box<dyn File>, path: PathBuf) -> io::Result<Arc<Self>> {
        let commit = Commit::read(&Stored { file: &*file, path: &path })?;
        Ok(Self::new(file, path, commit))
    }

    fn new(file: Box<dyn File>, path: PathBuf, commit: Commit) -> Arc<Self> {
        let state = State {
            index: commit.index.clone(),
            commit: Arc::new(commit),
            pending: BTreeMap::new(),
            written: BlockSet::default(),
            may_have_stray_blocks: true,
        };
        Arc::new(Self {
            file,
            path,
            syncing: ReentrantMutex::default(),
            views: Mutex::default(),
            state: Mutex::new(state),
            fence: OnceLock::new(),
        })
    }

    /// Returns the header of the database, as of the last commit.
    pub(crate) fn header(&self) -> Vec<u8> {
        self.last_commit().root.header.clone()
    }

    /// Returns the length of the database in bytes, as of the last commit. It includes the free blocks.
    pub(crate) fn length(&self) -> u64 {
        self.last_commit().root.length
    }

    /// Returns a number that differs between any two commits with different blocks.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.last_commit().root.index_checksum
    }

    pub(crate) fn allocated_size(&self) -> io::Result<u64> {
        self.file.allocated_size()
    }

    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    /// Returns the blocks that were written since [`forget_writes`](Self::forget_writes).
    pub(crate) fn written(&self) -> BlockSet {
        self.state.lock().written.clone()
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.state.lock().written.count() * BLOCK_BYTES
    }

    pub(crate) fn forget_writes(&self) {
        self.state.lock().written = BlockSet::default();
    }

    /// Returns a view of the last commit, which saves overwritten blocks in the empty file `side`. Without that file, the
    /// view lasts until it needs such a block. No commit may be under way.
    pub(crate) fn freeze(self: &Arc<Self>, side: Option<Box<dyn File>>) -> View {
        let saved = Arc::new(Mutex::new(Saved::new(side)));
        let mut views = self.views.lock();
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&saved));
        View::new(Arc::clone(self), self.last_commit(), saved)
    }

    /// Returns whether a view of an earlier commit is still in use.
    pub(crate) fn has_outdated_view(&self) -> bool {
        self.views.lock().iter().filter_map(Weak::upgrade).any(|view| view.lock().is_outdated())
    }

    /// Makes all further reads of these views fail, and frees the blocks that they saved.
    pub(crate) fn end_outdated_views(&self, cause: &str) {
        for view in self.views.lock().iter().filter_map(Weak::upgrade) {
            let mut view = view.lock();
            if view.is_outdated() {
                view.end(cause);
            }
        }
    }

    fn last_commit(&self) -> Arc<Commit> {
        Arc::clone(&self.state.lock().commit)
    }

    fn stored(&self) -> Stored<'_> {
        Stored { file: &*self.file, path: &self.path }
    }
}

/// Reading and writing.
impl Volume {
    /// Reads whole blocks. An error raises the fence, because redb fails all further reads after it.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.check_fence()?;
        for (blocks, bytes) in layout::runs(offset, buffer.len())? {
            let run = &mut buffer[bytes];
            if self.read_run(blocks.clone(), run).is_ok() {
                continue;
            }
            // Another thread may have replaced the table during the first attempt.
            let undisturbed = || {
                let _no_changes = self.views.lock();
                self.read_run(blocks.clone(), run)
            };
            self.confirm(undisturbed).inspect_err(|error| self.fence(error))?;
        }
        self.check_fence()
    }

    fn read_run(&self, blocks: Range<u64>, run: &mut [u8]) -> io::Result<()> {
        self.current_table(blocks.clone())?.read_blocks(&self.stored(), blocks, run)
    }

    /// Returns a table with the present checksums of these blocks, which belong to one group.
    fn current_table(&self, blocks: Range<u64>) -> io::Result<ChecksumTable> {
        let group = layout::group_of(blocks.start);
        let state = self.state.lock();
        let id = state.index.get(group);
        let pending = state.pending.range(blocks.clone());
        let pending: Vec<_> = pending.map(|(&block, &checksum)| (block, checksum)).collect();
        drop(state);

        let is_complete = pending.len() as u64 == blocks.end - blocks.start;
        let mut table = ChecksumTable::read(&self.stored(), group, id.filter(|_| !is_complete))?;
        for (block, checksum) in pending {
            table.set(block, checksum);
        }
        Ok(table)
    }

    /// Extends the file with holes for a database of this length. Writes at its end would make XFS allocate space in advance.
    pub(crate) fn grow(&self, length: u64) -> io::Result<()> {
        let Some(last) = length.div_ceil(BLOCK_BYTES).checked_sub(1) else { return Ok(()) };
        let size = layout::block(last) + BLOCK_BYTES;
        let _no_changes = self.views.lock();
        self.check_fence()?;
        if size > self.file.size()? {
            self.file.grow(size)?;
        }
        Ok(())
    }

    /// Writes whole blocks. The last commit must not need any of them.
    pub(crate) fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut views = self.views.lock();
        for (blocks, range) in layout::runs(offset, bytes.len())? {
            let run = &bytes[range];
            self.overwrite(&mut views, run, layout::block(blocks.start))?;
            for (number, block) in blocks.zip(run.chunks(BLOCK)) {
                let checksum = BlockChecksum::of(number, block);
                let mut state = self.state.lock();
                state.pending.insert(number, checksum);
                state.written.insert(number);
            }
        }
        Ok(())
    }

    /// Lets each view save the old bytes, and then writes the new ones.
    fn overwrite(&self, views: &mut Views, bytes: &[u8], offset: u64) -> io::Result<()> {
        for view in views.iter().filter_map(Weak::upgrade) {
            view.lock().save(&*self.file, offset..offset + bytes.len() as u64);
        }
        self.write_file(views, bytes, offset)
    }

    /// Writes without saving the old bytes. That suffices for the parts of the file that no view reads.
    fn write_file(&self, views: &mut Views, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check_fence()?;
        match self.file.write_at(bytes, offset) {
            Err(error) if is_shortage(&error) && !views.is_empty() => {
                // The database would not survive this error, so the views give their space back.
                for view in views.drain(..).filter_map(|view| view.upgrade()) {
                    view.lock().end(&error);
                }
                self.file.write_at(bytes, offset)
            }
            result => result,
        }
    }

    /// Divides the file into slices of at least this size, and drops one of them from the page cache. Consecutive numbers
    /// cycle through all slices.
    pub(crate) fn drop_cached_slice(&self, number: u64, bytes: u64) -> io::Result<()> {
        let bytes = bytes.next_multiple_of(FOLIO_BYTES);
        let slices = self.file.size()?.div_ceil(bytes).max(1);
        let start = number % slices * bytes;
        self.file.drop_cache(start..start + bytes);
        Ok(())
    }

    /// Returns the block that stores the scrub's position. It belongs to no commit, and is not verified.
    pub(crate) fn read_bookmark(&self) -> io::Result<Vec<u8>> {
        self.file.read_range(layout::BOOKMARK, BLOCK_BYTES)
    }

    /// Replaces that block, without waiting for the disk.
    pub(crate) fn write_bookmark(&self, mut bytes: Vec<u8>) -> io::Result<()> {
        bytes.resize(BLOCK, 0);
        let _no_fence = self.views.lock();
        self.check_fence()?;
        self.file.write_at(&bytes, layout::BOOKMARK)
    }
}

/// Durability.
impl Volume {
    /// Writes and syncs as much of the next commit as exists, so that the commit itself is quick.
    pub(crate) fn prepare_commit(&self) -> io::Result<()> {
        self.write_tables()?;
        self.sync()
    }

    /// Makes all written blocks durable in one atomic step, together with the header and the length of the database.
    ///
    /// An error raises the fence, since the file may then contain either commit.
    pub(crate) fn commit(&self, header: &[u8], length: u64) -> io::Result<()> {
        self.try_commit(header, length).inspect_err(|error| self.fence(error))
    }

    fn try_commit(&self, header: &[u8], length: u64) -> io::Result<()> {
        let _no_other_tables = self.syncing.lock();
        self.write_tables()?;
        let index = self.state.lock().index.clone();
        let commit = self.last_commit().successor(header, length, index);
        for (offset, block) in commit.index_blocks() {
            self.write_file(&mut self.views.lock(), &block, offset)?;
        }
        self.sync()?;
        self.write_root(&commit)?;
        self.state.lock().commit = Arc::new(commit);
        for view in self.views.lock().iter().filter_map(Weak::upgrade) {
            view.lock().set_outdated();
        }
        Ok(())
    }

    /// Ensures that the last commit is on the disk. After a failed sync, it may exist only in the page cache.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.write_root(&self.last_commit())
    }

    fn write_root(&self, commit: &Commit) -> io::Result<()> {
        self.write_file(&mut self.views.lock(), &commit.root.encode(), layout::ROOT)?;
        self.sync()
    }

    /// Writes the tables of all groups with pending checksums. It passes the file once, even if the database keeps writing.
    fn write_tables(&self) -> io::Result<()> {
        let mut next_block = 0;
        loop {
            let pending = self.state.lock().pending.range(next_block..).next().map(|(&at, _)| at);
            let Some(group) = pending.map(layout::group_of) else { return Ok(()) };
            self.write_table(group)?;
            next_block = layout::blocks_of(group).end;
        }
    }

    /// Moves the pending checksums of a group into the spare copy of its table.
    fn write_table(&self, group: u64) -> io::Result<()> {
        let _no_other_tables = self.syncing.lock();
        let blocks = layout::blocks_of(group);
        let table = self.confirm(|| self.current_table(blocks.clone()))?;
        let id = table.id(self.last_commit().index.spare_slot(group));

        let mut views = self.views.lock();
        self.overwrite(&mut views, table.bytes(), id.offset(group))?;
        let mut state = self.state.lock();
        state.index.set(group, id);
        // A block that was written again since the table was built keeps its pending checksum.
        let pending = state.pending.range(blocks);
        let stored = pending.filter(|(block, checksum)| table.get(**block) == **checksum);
        let stored: Vec<u64> = stored.map(|(&block, _)| block).collect();
        for block in stored {
            state.pending.remove(&block);
        }
        Ok(())
    }

    /// Syncs the file. An error raises the fence, since Linux reports it to only one caller.
    fn sync(&self) -> io::Result<()> {
        // A sync that overlaps a failing one could succeed before the fence is up.
        let _only_one = self.syncing.lock();
        self.check_fence()?;
        self.file.sync().inspect_err(|error| self.fence(error))
    }
}

/// Compaction.
impl Volume {
    /// Frees all space of the file, except for the needed blocks and their tables. Nothing else may use the volume.
    ///
    /// Unlike a [trim](View::discard_all_but), this needs no space for new tables, and it shortens the file.
    pub(crate) fn shrink_to(&self, needed: &BlockSet) -> io::Result<()> {
        let last = needed.last().unwrap_or(0);
        let groups = layout::group_of(last) + 1;
        // The holes come first, because the commit below may need space.
        match self.punch_holes(needed) {
            Err(error) if error_code(&error) == Some(Errno::NOTSUP) => {}
            result => result?,
        }
        if self.last_commit().index.groups().any(|group| group >= groups) {
            self.state.lock().index.truncate(groups);
            self.commit(&self.header(), self.length())?;
        }
        let size = layout::block(last) + BLOCK_BYTES;
        self.file.truncate(size.min(self.file.size()?))
    }

    /// Leaves the checksums of the freed blocks as they are, since the database never reads a free block.
    fn punch_holes(&self, needed: &BlockSet) -> io::Result<()> {
        let size = self.file.size()?;
        for group in layout::groups_within(size) {
            let is_free = |&block: &u64| !needed.contains(block) && layout::block(block) < size;
            let free: Vec<u64> = layout::blocks_of(group).filter(is_free).collect();
            for run in free.chunk_by(|block, next| block + 1 == *next) {
                self.file.discard(layout::block(run[0]), run.len() as u64 * BLOCK_BYTES)?;
            }
        }
        Ok(())
    }
}

/// Failures.
impl Volume {
    /// Runs a read, and marks the file as corrupt if the read keeps failing at one place although the disk works.
    ///
    /// A marked server gives up its data, so a fault that hits all servers at once must not mark them. Two such faults look
    /// like corruption. After a failed writeback, Linux may evict the new block, and return the old one. During an outage
    /// of the device, each read fails, as it does for a flipped bit on btrfs. Both faults also fail the
    /// [probe](Self::probe), which raises only the fence. The next process then continues from the last commit. The
    /// same goes for an [`InvalidPage`].
    pub(crate) fn confirm<T>(&self, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut failures = Vec::new();
        loop {
            let error = match read() {
                Err(error) if may_be_corruption(&error) => error,
                Err(error) if is_invalid_page(&error) => {
                    self.fence(&error);
                    return Err(error);
                }
                result => return result,
            };
            self.probe().inspect_err(|error| self.fence(error))?;
            failures.push(error.to_string());
            if failures.len() < READ_ATTEMPTS {
                continue;
            }
            if failures.iter().all(|failure| *failure == failures[0]) {
                return Err(self.mark_corrupt(&error));
            }
            // Errors at changing places come from an unreliable disk, not from the file.
            self.fence(&error);
            return Err(error);
        }
    }

    /// Shows that all earlier writes succeeded, and that the disk can write a block and read it back.
    fn probe(&self) -> io::Result<()> {
        self.write_file(&mut self.views.lock(), &[0; BLOCK], layout::MARK)?;
        self.sync()?;
        self.file.drop_cache(0..self.file.size()?);
        self.file.read_range(layout::MARK, BLOCK_BYTES).map(drop)
    }

    /// Marks the file, so that the next process does not use it, and raises the fence. Returns the error to report.
    fn mark_corrupt(&self, cause: &io::Error) -> io::Error {
        let mut text = cause.to_string();
        if is_disk_error(cause) {
            text.push_str("; the error repeats although the disk works, so the file is corrupt");
        }
        let _only_one = self.syncing.lock();
        let _no_changes = self.views.lock();
        self.fence.get_or_init(|| {
            match self.file.write_and_sync(&[u8::MAX; BLOCK], layout::MARK) {
                Ok(()) => Fence::Failed(text.clone()),
                Err(error) => Fence::Failed(format!("{text}, and cannot be marked: {error}")),
            }
        });
        io::Error::new(ErrorKind::InvalidData, text)
    }

    pub(crate) fn is_marked(&self) -> io::Result<bool> {
        Ok(!is_zero(&self.file.read_range(layout::MARK, BLOCK_BYTES)?))
    }

    /// Makes all further operations fail with this cause, including those of the views. Waits for a write in progress.
    pub(crate) fn fence(&self, cause: impl Display) {
        let _no_changes = self.views.lock();
        self.fence.get_or_init(|| Fence::Failed(cause.to_string()));
    }

    /// Raises the fence, although nothing failed.
    pub(crate) fn close(&self) {
        let _no_changes = self.views.lock();
        self.fence.get_or_init(|| Fence::Closed);
    }

    pub(crate) fn check_fence(&self) -> io::Result<()> {
        match self.fence.get() {
            Some(Fence::Closed) => Err(io::Error::other("the database is closed")),
            Some(Fence::Failed(cause)) => Err(io::Error::other(cause.as_str())),
            None => Ok(()),
        }
    }

    /// Fails if an error raised the fence.
    pub(crate) fn check_failure(&self) -> io::Result<()> {
        match self.fence.get() {
            Some(Fence::Failed(_)) => self.check_fence(),
            Some(Fence::Closed) | None => Ok(()),
        }
    }
}

/// The file as it is now.
struct Stored<'a> {
    file: &'a dyn File,
    path: &'a Path,
}

impl BlockSource for Stored<'_> {
    fn read_unverified(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self.file.read_at(buffer, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(self.mismatch(offset)),
            result => result.map_err(|error| with_offset(offset, error)),
        }
    }

    fn mismatch(&self, offset: u64) -> io::Error {
        Corruption { path: self.path.into(), offset }.into()
    }
}

/// Returns whether a corrupt file can cause this read error.
pub(super) fn may_be_corruption(error: &io::Error) -> bool {
    let is_corruption = matches!(error.get_ref(), Some(cause) if cause.is::<Corruption>());
    is_corruption || is_disk_error(error)
}

fn is_invalid_page(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(cause) if cause.is::<InvalidPage>())
}
