//! The storage layer between redb and a plain file. A *volume* adds checksums, atomic commits, frozen views and a fence
//! to the file.
//!
//! A *view* keeps one commit readable while the database continues to change. The *fence* is a permanent flag that is
//! raised when the volume fails or is closed. After that, all reads and writes fail.
//!
//! The database sees a header, and a sequence of blocks of 4 KiB. [`layout`] describes where these are in the file, and
//! [`checksums`] describes the tree of checksums that protects them.
//!
//! # Invariants
//!
//! - **A read returns the last bytes that were written to the block, or fails.** The expected checksum of a block comes
//!   from memory, or from a checksum table on disk whose own checksum is in memory. A read therefore detects stale data
//!   even if the disk has lost both the write of the block and the write of its table.
//! - **The last commit stays intact until the next one is durable.** The database never overwrites a page of its
//!   checkpoint. Each checksum table, and the index of these tables, has two copies in the file. The volume writes only
//!   to the copy that the last commit does not use.
//! - **A file is declared corrupt only if a test shows that the disk itself works.** See [`Volume::confirm`].
//! - **Nothing is written to the file once the fence is raised.** This matters because redb makes all its commits
//!   durable when it closes. Without the fence, the file would contain the effects of commands that come after the log
//!   position in its checkpoint, and the next process would apply those commands a second time.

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

/// The size of the largest folio, which is the unit in which Linux caches a file. A request to drop a range from the
/// page cache evicts only the folios that lie completely within that range.
const FOLIO_BYTES: u64 = 2 << 20;

/// The open views of a volume.
type Views = Vec<Weak<Mutex<Saved>>>;

/// The file of a database, with checksums and atomic commits. Any number of threads can use it. To avoid deadlocks, a
/// thread must take the locks in the order in which their fields are declared.
#[derive(Debug)]
pub(crate) struct Volume {
    file: Box<dyn File>,
    path: PathBuf,
    /// Held while a thread syncs the file, or writes a checksum table or the index.
    syncing: ReentrantMutex<()>,
    /// The open views. Every change of the file holds this lock, so taking the lock also blocks all writers.
    views: Mutex<Views>,
    /// This lock is never held during I/O.
    state: Mutex<State>,
    fence: OnceLock<Fence>,
}

#[derive(Debug)]
struct State {
    commit: Arc<Commit>,
    /// Identifies the latest checksum table of each group of blocks. This differs from `commit.index` for the groups
    /// whose tables were rewritten since the last commit.
    index: TableIndex,
    /// The checksums that have not been written to a checksum table yet, keyed by block number. Buffering them avoids
    /// rewriting a table each time the database writes a page.
    pending: BTreeMap<u64, BlockChecksum>,
    written: BlockSet,
    /// Whether the file may contain *stray* blocks, which an earlier process wrote after its last commit. A stray block
    /// takes disk space even if its checksum table lists it as a hole. The first trim (the job that frees unused
    /// blocks) removes all stray blocks and clears this flag.
    may_have_stray_blocks: bool,
}

/// The error for a block that matches the volume's checksum, but that redb or our parser of redb's pages rejects.
///
/// This is not [`Corruption`], because the disk returned what was written. A bug could cause this error on all servers
/// at once, so the server stops but keeps its data.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} has an invalid page at byte {offset}, although the disk returned what was written. The cause is a bug or \
     faulty memory. If the other servers work, start this one with an empty data directory"
)]
struct InvalidPage {
    path: PathBuf,
    offset: u64,
}

/// The reason why the fence was raised. Once it is raised, all reads and writes of the volume fail.
#[derive(Debug)]
enum Fence {
    Closed,
    Failed(String),
}

impl Volume {
    /// Creates a volume in an empty file. `Volume::open` accepts the file only after the first commit. `path` is used
    /// only in error messages.
    pub(crate) fn create(file: Box<dyn File>, path: PathBuf) -> io::Result<Arc<Self>> {
        // Allocate the first blocks now, so that the file can later be marked as corrupt even if the disk is full.
        file.write_at(&[0; layout::PREAMBLE], 0)?;
        Ok(Self::new(file, path, Commit::default()))
    }

    /// Opens an existing volume at its last commit. Fails with [`Corruption`] if that commit is unreadable.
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

    /// Returns a checksum that covers all blocks of the last commit. Two commits with different blocks have different
    /// fingerprints.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.last_commit().root.index_checksum
    }

    pub(crate) fn allocated_size(&self) -> io::Result<u64> {
        self.file.allocated_size()
    }

    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    /// Returns the blocks that were written since the last call of [`forget_writes`](Self::forget_writes).
    pub(crate) fn written(&self) -> BlockSet {
        self.state.lock().written.clone()
    }

    pub(crate) fn written_bytes(&self) -> u64 {
        self.state.lock().written.count() * BLOCK_BYTES
    }

    pub(crate) fn forget_writes(&self) {
        self.state.lock().written = BlockSet::default();
    }

    /// Returns a view that keeps the last commit readable. The caller must ensure that no commit is in progress.
    ///
    /// `side` is an empty file, into which the volume copies the old content of each block before overwriting the
    /// block. If `side` is `None`, the view fails as soon as it tries to read an overwritten block.
    pub(crate) fn freeze(self: &Arc<Self>, side: Option<Box<dyn File>>) -> View {
        let saved = Arc::new(Mutex::new(Saved::new(side)));
        let mut views = self.views.lock();
        views.retain(|view| view.strong_count() > 0);
        views.push(Arc::downgrade(&saved));
        View::new(Arc::clone(self), self.last_commit(), saved)
    }

    /// Returns whether any open view shows a commit that is older than the last one.
    pub(crate) fn has_outdated_view(&self) -> bool {
        self.views.lock().iter().filter_map(Weak::upgrade).any(|view| view.lock().is_outdated())
    }

    /// Ends the views that show a commit older than the last one. All further reads of those views fail, and the copies
    /// of old blocks that they saved are freed.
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
    /// Reads and verifies whole blocks. A failed read raises the fence, because redb refuses all further reads after an
    /// I/O error anyway.
    pub(crate) fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.check_fence()?;
        for (blocks, bytes) in layout::runs(offset, buffer.len())? {
            let run = &mut buffer[bytes];
            if self.read_run(blocks.clone(), run).is_ok() {
                continue;
            }
            // The read may have failed only because another thread replaced the checksum table at the same time. Retry
            // while holding the lock that blocks writers.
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

    /// Returns a checksum table that is up to date for `blocks`, including the checksums that are still pending. All of
    /// `blocks` must belong to the same group.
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

    /// Extends the file with holes until it can hold a database of `length` bytes. If the file grew through writes at
    /// its end instead, XFS would preallocate extra space for it.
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

    /// Writes whole blocks. The caller must not overwrite any block that the last commit uses.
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

    /// Writes to the file without letting the views save the old bytes. The caller must either have saved them already,
    /// or write to a part of the file that no view reads.
    fn write_file(&self, views: &mut Views, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check_fence()?;
        match self.file.write_at(bytes, offset) {
            Err(error) if is_shortage(&error) && !views.is_empty() => {
                // The disk is full, and a failed write would be fatal for the database. End all views, which frees the
                // space of their saved blocks, and try again.
                for view in views.drain(..).filter_map(|view| view.upgrade()) {
                    view.lock().end(&error);
                }
                self.file.write_at(bytes, offset)
            }
            result => result,
        }
    }

    /// Drops one slice of the file from the page cache. The file is divided into slices of at least `bytes` bytes, and
    /// `number` selects a slice, modulo the number of slices.
    pub(crate) fn drop_cached_slice(&self, number: u64, bytes: u64) -> io::Result<()> {
        let bytes = bytes.next_multiple_of(FOLIO_BYTES);
        let slices = self.file.size()?.div_ceil(bytes).max(1);
        let start = number % slices * bytes;
        self.file.drop_cache(start..start + bytes);
        Ok(())
    }

    /// Returns the bookmark: the block in which the scrub (the background check for corruption) stores its position.
    /// The block is not part of any commit, and the volume does not verify it.
    pub(crate) fn read_bookmark(&self) -> io::Result<Vec<u8>> {
        self.file.read_range(layout::BOOKMARK, BLOCK_BYTES)
    }

    /// Overwrites the bookmark block, without syncing the file.
    pub(crate) fn write_bookmark(&self, mut bytes: Vec<u8>) -> io::Result<()> {
        bytes.resize(BLOCK, 0);
        let _no_fence = self.views.lock();
        self.check_fence()?;
        self.file.write_at(&bytes, layout::BOOKMARK)
    }
}

/// Durability.
impl Volume {
    /// Writes the pending checksums and syncs the file, without committing. This leaves less work for the next commit,
    /// which therefore finishes sooner.
    pub(crate) fn prepare_commit(&self) -> io::Result<()> {
        self.write_tables()?;
        self.sync()
    }

    /// Makes all written blocks durable in one atomic step, together with the header and the length of the database.
    ///
    /// An error raises the fence, because it is then unknown whether the file contains the old commit or the new one.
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

    /// Makes the last commit durable by writing its root block again and syncing the file. This is needed after opening
    /// a file: if the previous process failed to sync, the commit may exist only in the page cache.
    pub(crate) fn settle(&self) -> io::Result<()> {
        self.write_root(&self.last_commit())
    }

    fn write_root(&self, commit: &Commit) -> io::Result<()> {
        self.write_file(&mut self.views.lock(), &commit.root.encode(), layout::ROOT)?;
        self.sync()
    }

    /// Writes the checksum tables of all groups that have pending checksums. This makes a single pass over the groups,
    /// so it terminates even if the database keeps writing.
    fn write_tables(&self) -> io::Result<()> {
        let mut next_block = 0;
        loop {
            let pending = self.state.lock().pending.range(next_block..).next().map(|(&at, _)| at);
            let Some(group) = pending.map(layout::group_of) else { return Ok(()) };
            self.write_table(group)?;
            next_block = layout::blocks_of(group).end;
        }
    }

    /// Writes the checksum table of a group, including its pending checksums, to the copy that the last commit does not
    /// use.
    fn write_table(&self, group: u64) -> io::Result<()> {
        let _no_other_tables = self.syncing.lock();
        let blocks = layout::blocks_of(group);
        let table = self.confirm(|| self.current_table(blocks.clone()))?;
        let id = table.id(self.last_commit().index.spare_slot(group));

        let mut views = self.views.lock();
        self.overwrite(&mut views, table.bytes(), id.offset(group))?;
        let mut state = self.state.lock();
        state.index.set(group, id);
        // Remove the pending checksums that the table now stores. If the database has rewritten a block since `table`
        // was built, the checksums differ, and the newer one stays pending.
        let pending = state.pending.range(blocks);
        let stored = pending.filter(|(block, checksum)| table.get(**block) == **checksum);
        let stored: Vec<u64> = stored.map(|(&block, _)| block).collect();
        for block in stored {
            state.pending.remove(&block);
        }
        Ok(())
    }

    /// Syncs the file. An error raises the fence, because Linux reports a failed writeback only once. A later sync
    /// would succeed although data was lost.
    fn sync(&self) -> io::Result<()> {
        // Run one sync at a time. Otherwise a concurrent sync could report success after this one has failed, but
        // before the fence is raised.
        let _only_one = self.syncing.lock();
        self.check_fence()?;
        self.file.sync().inspect_err(|error| self.fence(error))
    }
}

/// Compaction.
impl Volume {
    /// Frees all disk space of the file, except for the `needed` blocks and their checksum tables. The caller must
    /// ensure that nothing else uses the volume during the call.
    ///
    /// Unlike a [trim](View::discard_all_but), this function writes no new checksum tables, so it needs no space for
    /// them. It also shortens the file.
    pub(crate) fn shrink_to(&self, needed: &BlockSet) -> io::Result<()> {
        let last = needed.last().unwrap_or(0);
        let groups = layout::group_of(last) + 1;
        // Punch the holes first, because the commit below may need the space that they free.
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

    /// Turns all blocks that are not in `needed` into holes. Their checksums are not updated, which is safe because the
    /// database never reads a free block.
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
    /// Runs `read`, and retries it if it fails in a way that suggests corruption. Marks the file as corrupt if every
    /// attempt fails with the same error although the disk itself works.
    ///
    /// A server whose file is marked discards its data. A fault that hits all servers at once must therefore never
    /// cause a mark. Two faults of that kind look like corruption:
    ///
    /// - After a failed writeback, Linux may evict the new block from the page cache, and return the old block instead.
    /// - During an outage of the device, reads fail with an I/O error. btrfs reports a flipped bit in the same way.
    ///
    /// To rule out both faults, this function [probes](Self::probe) the disk after each failed attempt. If the probe
    /// fails, the fence is raised but the file is not marked, so the next process continues from the last commit. An
    /// [`InvalidPage`] error also raises the fence without marking the file.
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
            // The attempts failed with different errors, which points to an unreliable disk rather than a corrupt file.
            // Stop, but do not mark the file.
            self.fence(&error);
            return Err(error);
        }
    }

    /// Tests whether the disk works. Succeeds only if all earlier writes can be synced, and if the disk can write a
    /// block and read it back.
    fn probe(&self) -> io::Result<()> {
        self.write_file(&mut self.views.lock(), &[0; BLOCK], layout::MARK)?;
        self.sync()?;
        self.file.drop_cache(0..self.file.size()?);
        self.file.read_range(layout::MARK, BLOCK_BYTES).map(drop)
    }

    /// Marks the file as corrupt, so that the next process does not use it, and raises the fence. Returns the error
    /// that the caller should report.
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

    /// Raises the fence, so that all further operations on the volume and on its views fail with `cause`. If a write is
    /// in progress, this waits for it to finish first.
    pub(crate) fn fence(&self, cause: impl Display) {
        let _no_changes = self.views.lock();
        self.fence.get_or_init(|| Fence::Failed(cause.to_string()));
    }

    /// Closes the volume by raising the fence, so that all further reads and writes fail. `check_failure` does not
    /// count this as a failure.
    pub(crate) fn close(&self) {
        let _no_changes = self.views.lock();
        self.fence.get_or_init(|| Fence::Closed);
    }

    /// Runs background work, such as a trim, which is no longer needed once the volume is closed. An error of the work
    /// is therefore dropped if the volume is closed by then. That happens when a database from the leader replaces this
    /// one, or when the server stops.
    pub(super) fn run_until_closed(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        match work() {
            Err(_) if matches!(self.fence.get(), Some(Fence::Closed)) => Ok(()),
            result => result,
        }
    }

    pub(crate) fn check_fence(&self) -> io::Result<()> {
        match self.fence.get() {
            Some(Fence::Closed) => Err(io::Error::other("the database is closed")),
            Some(Fence::Failed(cause)) => Err(io::Error::other(cause.as_str())),
            None => Ok(()),
        }
    }

    /// Returns an error if the volume has failed. Unlike `check_fence`, this succeeds for a volume that was merely
    /// closed.
    pub(crate) fn check_failure(&self) -> io::Result<()> {
        match self.fence.get() {
            Some(Fence::Failed(_)) => self.check_fence(),
            Some(Fence::Closed) | None => Ok(()),
        }
    }
}

/// Reads the current content of the file, whereas a `View` reads the content as of an earlier moment.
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

/// Returns whether this read error could have been caused by a corrupt file.
pub(super) fn may_be_corruption(error: &io::Error) -> bool {
    let is_corruption = matches!(error.get_ref(), Some(cause) if cause.is::<Corruption>());
    is_corruption || is_disk_error(error)
}

fn is_invalid_page(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(cause) if cause.is::<InvalidPage>())
}
