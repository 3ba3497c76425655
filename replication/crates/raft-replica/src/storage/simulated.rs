//! A disk in memory that can lose power and fail.
//!
//! Simulated processes read and write a page cache, whose content survives the crash of a process.
//! A power cut clears the cache. The disk then keeps everything that was synced, and an arbitrary
//! subset of the [unsynced changes](Unsynced). Any sectors of an unsynced write may thus survive
//! while the others are lost.
//!
//! A failed sync or [writeback](SimulatedDisk::fail_writeback) loses data in the same way as on
//! Linux. The affected pages are marked as clean although they never reached the disk, so processes
//! can read the data only until the pages are evicted. Only one sync reports the error, and later
//! syncs succeed.

mod process;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::mem;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::io::Errno;

use super::files::SECTOR;

pub(crate) use process::SimulatedFiles;

/// The size of a page of the page cache, in bytes.
const PAGE: usize = 4096;

/// The disk of a simulated server.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedDisk {
    state: Arc<Mutex<State>>,
    segment_size: u64,
}

#[derive(Debug, Default)]
struct State {
    /// The directory, as processes see it.
    directory: Names,
    /// The directory on the disk.
    synced: Names,
    /// The changes to the directory that are not on the disk yet. Each inner list is one atomic
    /// change, such as a rename. It pairs each affected name with the file that the name now refers
    /// to, or with `None` if the name was removed.
    unsynced: Vec<Vec<(String, Option<SharedContent>)>>,
    /// The number of the process that currently uses the disk. Processes with lower numbers have
    /// ended, and their operations fail.
    process: u64,
    /// How many modifying operations, such as writes, syncs and renames, the processes have
    /// attempted.
    changes: u64,
    faults: BTreeMap<u64, DiskFault>,
    /// The limit for the total size of all files in bytes, or `None` if there is no limit.
    space: Option<usize>,
    is_space_hidden: bool,
    is_copy_on_write: bool,
    lacks_descriptors: bool,
    /// How many reads the processes tried.
    reads: u64,
    read_errors: BTreeSet<u64>,
    fails_all_reads: bool,
    /// The files that the present process opened, including those that it removed later.
    opened: Vec<Weak<Mutex<FileContent>>>,
}

type Names = BTreeMap<String, SharedContent>;
type SharedContent = Arc<Mutex<FileContent>>;

#[derive(Debug, Default)]
struct FileContent {
    /// The bytes, as processes see them.
    cached: Vec<u8>,
    /// The bytes on the disk.
    synced: Vec<u8>,
    /// The writes that are not on the disk yet, each with its offset.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The numbers of the sectors that fail each read.
    unreadable: BTreeSet<usize>,
    /// The process that was running when a background write of this file failed. If that process
    /// syncs the file, the sync reports the error. A process that starts later is not told about
    /// the error.
    writeback_error_for: Option<u64>,
    /// The number of open handles to the file.
    handles: usize,
}

/// A change that was not synced. A power cut either keeps or loses the whole change, independently
/// of all other changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unsynced {
    /// A file was created, renamed or removed.
    Name,
    /// A write or an allocation made a file longer. If the new size survives but the new data does
    /// not, the added bytes read as zeros.
    Size,
    /// The part of a write that lies in one sector. The parts of each write are numbered from 0.
    Sector(usize),
}

/// A fault that can be injected into a write, a sync or another modifying operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// The process ends.
    Crash,
    /// The operation fails. If the operation is a sync, the unsynced data never reaches the disk,
    /// even though later syncs succeed.
    Error,
    /// Works like `Error`, except that the operation reports a full disk.
    Full,
}

impl SimulatedDisk {
    /// Returns an empty disk.
    pub(crate) fn new(segment_size: u64) -> Self {
        Self { state: Arc::default(), segment_size }
    }

    /// Returns an independent disk with the files as processes see them. Faults and limits are not
    /// copied.
    pub(crate) fn copy(&self) -> Self {
        self.copy_of(&self.state.lock().directory, |content| &content.cached)
    }

    /// Returns an independent disk with only the synced names and bytes. Faults and limits are not
    /// copied.
    pub(crate) fn durable_copy(&self) -> Self {
        self.copy_of(&self.state.lock().synced, |content| &content.synced)
    }

    /// Returns the name and the synced content of each durable file whose name `is_wanted` accepts.
    pub(crate) fn durable_files(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<(String, Vec<u8>)> {
        let state = self.state.lock();
        let wanted = state.synced.iter().filter(|(name, _)| is_wanted(name));
        wanted.map(|(name, content)| (name.clone(), content.lock().synced.clone())).collect()
    }

    fn copy_of(&self, names: &Names, bytes: fn(&FileContent) -> &[u8]) -> Self {
        let copy = Self::new(self.segment_size);
        for (name, content) in names {
            copy.put(name, bytes(&content.lock()));
        }
        copy
    }

    /// Simulates the start of a new process, and returns that process's handle to the disk. All
    /// handles of the previous process stop working.
    pub(crate) fn start_process(&self) -> SimulatedFiles {
        let mut state = self.state.lock();
        state.process += 1;
        state.opened.clear();
        SimulatedFiles::new(self.clone(), state.process)
    }

    /// Returns another handle to the disk for the current process, for use by a second thread.
    pub(crate) fn current_process(&self) -> SimulatedFiles {
        SimulatedFiles::new(self.clone(), self.state.lock().process)
    }

    /// Cuts the power, and ends the process. `survives` decides which changes reach the disk.
    pub(crate) fn cut_power(&self, mut survives: impl FnMut(Unsynced) -> bool) {
        let mut state = self.state.lock();
        let state = &mut *state;
        state.process += 1;
        for change in state.unsynced.drain(..) {
            if survives(Unsynced::Name) {
                apply(&mut state.synced, change);
            }
        }
        for content in state.synced.values().chain(state.directory.values()) {
            content.lock().cut_power(&mut survives);
        }
        state.directory = state.synced.clone();
    }

    /// Cuts the power, and chooses at random which changes reach the disk.
    pub(crate) fn cut_power_at_random(&self, random: &mut fastrand::Rng) {
        let shares = [0.0, 0.2, 0.5, 0.5, 0.9, 1.0];
        let share = shares[random.usize(..shares.len())];
        self.cut_power(|_| random.f64() < share);
    }

    /// Simulates the kernel's background writeback of all dirty pages, and makes a random share of
    /// these page writes fail.
    pub(crate) fn fail_writeback(&self, random: &mut fastrand::Rng) {
        let state = self.state.lock();
        let share = [0.2, 0.5, 1.0, 1.0][random.usize(..4)];
        for content in state.files() {
            let mut content = content.lock();
            let has_failed = content.write_back(|| random.f64() < share);
            if has_failed {
                content.writeback_error_for = Some(state.process);
            }
        }
    }

    /// Evicts all clean pages from the page cache, as the kernel does when memory is low.
    pub(crate) fn evict(&self) {
        for content in self.state.lock().files() {
            content.lock().drop_cache();
        }
    }

    /// Returns the disk space, in bytes, of the files that have been removed but are still open.
    pub(crate) fn space_of_removed_files(&self) -> usize {
        let state = self.state.lock();
        let is_named = |file: &_| state.directory.values().any(|named| Arc::ptr_eq(named, file));
        // Count the open handles, because the reference count would mislead: the simulated disk
        // itself keeps a reference to a file until its removal is synced.
        let is_open = |file: &SharedContent| file.lock().handles > 0;
        let removed = state.files().into_iter().filter(|file| !is_named(file) && is_open(file));
        removed.map(|content| content.lock().cached.len()).sum()
    }

    /// Returns how many modifying operations, such as writes, syncs and renames, have been
    /// attempted on this disk.
    pub(crate) fn changes(&self) -> u64 {
        self.state.lock().changes
    }

    /// Injects a fault into the modifying operation with the number `change`. Operations are
    /// numbered from 0, so passing the result of [`changes`](Self::changes) makes the next one
    /// fail.
    pub(crate) fn inject(&self, change: u64, fault: DiskFault) {
        self.state.lock().faults.insert(change, fault);
    }

    /// Returns how often the processes tried to list, open or read files.
    pub(crate) fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Makes the read with the number `read` fail. Reads are numbered from 0, so passing the result
    /// of [`reads`](Self::reads) makes the next one fail.
    pub(crate) fn inject_read_error(&self, read: u64) {
        self.state.lock().read_errors.insert(read);
    }

    /// Makes every read fail that touches the sector containing `offset`. This is how btrfs and ZFS
    /// report a flipped bit.
    pub(crate) fn make_unreadable(&self, name: &str, offset: usize) {
        let state = self.state.lock();
        state.directory[name].lock().unreadable.insert(offset / SECTOR);
    }

    /// Makes each read of a file fail until the faults are cancelled, as during an outage of the
    /// device.
    pub(crate) fn fail_all_reads(&self) {
        self.state.lock().fails_all_reads = true;
    }

    /// Simulates running out of file descriptors, so that all attempts to list, open or create
    /// files fail.
    pub(crate) fn exhaust_descriptors(&self) {
        self.state.lock().lacks_descriptors = true;
    }

    pub(crate) fn free_descriptors(&self) {
        self.state.lock().lacks_descriptors = false;
    }

    /// Simulates a copy-on-write file system such as btrfs, where even overwriting existing data
    /// needs free space. If the disk is full, either the write or the following sync fails.
    pub(crate) fn use_copy_on_write(&self) {
        self.state.lock().is_copy_on_write = true;
    }

    /// Cancels the faults that are still pending.
    pub(crate) fn cancel_faults(&self) {
        let mut state = self.state.lock();
        state.faults.clear();
        state.read_errors.clear();
        state.fails_all_reads = false;
    }

    /// Limits the total size of all files, in bytes.
    pub(crate) fn limit_space(&self, space: Option<usize>) {
        self.state.lock().space = space;
    }

    pub(crate) fn has_space_limit(&self) -> bool {
        self.state.lock().space.is_some()
    }

    /// Makes the space limit behave like a quota: writes beyond it still fail, but the file system
    /// no longer reports how much space is free.
    pub(crate) fn hide_space(&self) {
        self.state.lock().is_space_hidden = true;
    }

    pub(crate) fn used_space(&self) -> usize {
        self.state.lock().used_space()
    }

    /// Returns the names of all files.
    pub(crate) fn names(&self) -> Vec<String> {
        self.state.lock().directory.keys().cloned().collect()
    }

    /// Returns the content of a file, as processes see it.
    pub(crate) fn content(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let content = state.directory.get(name)?;
        Some(content.lock().cached.clone())
    }

    /// Durably creates or replaces a file from outside the simulated process, as an operator might.
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) {
        let content =
            FileContent { cached: bytes.into(), synced: bytes.into(), ..FileContent::default() };
        let content = Arc::new(Mutex::new(content));
        let mut state = self.state.lock();
        state.directory.insert(name.into(), Arc::clone(&content));
        state.synced.insert(name.into(), content);
    }

    /// Durably removes a file from outside the simulated process, as an operator might.
    pub(crate) fn remove(&self, name: &str) {
        let mut state = self.state.lock();
        state.directory.remove(name);
        state.synced.remove(name);
    }

    /// Changes the content of a file on the disk. The page cache keeps the correct bytes until it
    /// drops them.
    pub(crate) fn corrupt_behind_cache(&self, name: &str, change: impl FnOnce(&mut [u8])) {
        change(&mut self.state.lock().directory[name].lock().synced);
    }

    /// Changes the content of a file, in the page cache and on the disk.
    pub(crate) fn corrupt(&self, name: &str, mut change: impl FnMut(&mut Vec<u8>)) {
        if let Some(content) = self.state.lock().directory.get(name) {
            let mut content = content.lock();
            change(&mut content.cached);
            change(&mut content.synced);
        }
    }
}

impl FileContent {
    /// Returns how much free space a sync of this file needs on a copy-on-write file system. Bytes
    /// that were written several times count once.
    fn unsynced_space(&self) -> usize {
        let mut writes: Vec<_> =
            self.unsynced.iter().map(|(at, bytes)| (*at, at + bytes.len())).collect();
        writes.sort_unstable();
        let mut space = 0;
        let mut position = 0;
        for (start, end) in writes {
            space += end.saturating_sub(position.max(start));
            position = position.max(end);
        }
        space
    }

    fn cut_power(&mut self, survives: &mut impl FnMut(Unsynced) -> bool) {
        for (offset, bytes) in mem::take(&mut self.unsynced) {
            let end = offset + bytes.len();
            if end > self.synced.len() && survives(Unsynced::Size) {
                self.synced.resize(end, 0);
            }
            for (number, sector) in (offset / SECTOR..end.div_ceil(SECTOR)).enumerate() {
                let from = offset.max(sector * SECTOR);
                let to = end.min((sector + 1) * SECTOR);
                if survives(Unsynced::Sector(number)) {
                    write(&mut self.synced, from, &bytes[from - offset..to - offset]);
                }
            }
        }
        self.drop_cache();
    }

    /// Writes the dirty pages to the disk. `fails` is called once for each page, and decides
    /// whether writing that page fails. Returns whether any page failed.
    fn write_back(&mut self, mut fails: impl FnMut() -> bool) -> bool {
        let mut dirty = BTreeSet::new();
        for (offset, bytes) in self.unsynced.drain(..).filter(|(_, bytes)| !bytes.is_empty()) {
            dirty.extend(offset / PAGE..(offset + bytes.len()).div_ceil(PAGE));
        }
        // The file's new size reaches the disk even if writing its pages fails.
        write(&mut self.synced, self.cached.len(), &[]);
        let mut has_failed = false;
        for start in dirty.into_iter().map(|page| page * PAGE) {
            if fails() {
                has_failed = true;
            } else if let Some(rest) = self.cached.get(start..) {
                write(&mut self.synced, start, &rest[..rest.len().min(PAGE)]);
            }
        }
        has_failed
    }

    /// Simulates evicting the file from the page cache. Afterwards, processes see the bytes on the
    /// disk, plus the writes that still wait for a sync. Data that a failed sync lost is no longer
    /// visible.
    fn drop_cache(&mut self) {
        self.cached.clone_from(&self.synced);
        for (offset, bytes) in &self.unsynced {
            write(&mut self.cached, *offset, bytes);
        }
    }

    /// Works like `drop_cache`, but only for the bytes before `end`.
    fn drop_cache_before(&mut self, end: usize) {
        let mut before = mem::take(&mut self.cached);
        self.drop_cache();
        if end < before.len() {
            let end = end.min(self.cached.len());
            before[..end].copy_from_slice(&self.cached[..end]);
            self.cached = before;
        }
    }
}

impl State {
    /// Returns each file that has a name or is open.
    fn files(&self) -> Vec<SharedContent> {
        let mut files: Vec<_> = self.directory.values().cloned().collect();
        for file in self.opened.iter().filter_map(Weak::upgrade) {
            if !files.iter().any(|known| Arc::ptr_eq(known, &file)) {
                files.push(file);
            }
        }
        files
    }

    fn used_space(&self) -> usize {
        self.directory.values().map(|content| content.lock().cached.len()).sum()
    }

    fn check_space(&self, bytes: usize) -> io::Result<()> {
        let is_full =
            bytes > 0 && self.space.is_some_and(|space| self.used_space() + bytes > space);
        if is_full { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn check_descriptors(&self) -> io::Result<()> {
        if self.lacks_descriptors { Err(Errno::MFILE.into()) } else { Ok(()) }
    }

    /// Changes the directory in the page cache.
    fn change_directory(&mut self, change: Vec<(String, Option<SharedContent>)>) {
        apply(&mut self.directory, change.clone());
        self.unsynced.push(change);
    }
}

fn apply(directory: &mut Names, change: Vec<(String, Option<SharedContent>)>) {
    for (name, content) in change {
        match content {
            Some(content) => directory.insert(name, content),
            None => directory.remove(&name),
        };
    }
}

fn write(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    // In a debug build, appending a zeroed vector is much faster than `resize`.
    content.append(&mut vec![0; offset.saturating_sub(content.len())]);
    let (inside, beyond) = bytes.split_at(bytes.len().min(content.len() - offset));
    content[offset..][..inside.len()].copy_from_slice(inside);
    content.extend_from_slice(beyond);
}
