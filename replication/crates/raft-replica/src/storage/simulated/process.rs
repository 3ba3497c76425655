//! Implements the traits `Files` and `File` for the simulated disk. Each handle belongs to one
//! simulated process, and stops working when that process ends.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::MutexGuard;
use rustix::io::Errno;

use super::{DiskFault, SharedContent, SimulatedDisk, State, write};
use crate::storage::error::with_path;
use crate::storage::files::{DiskSpace, File, Files, SECTOR};

/// The files of a [`SimulatedDisk`], for one process.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedFiles {
    disk: SimulatedDisk,
    process: u64,
}

#[derive(Debug)]
pub(crate) struct SimulatedFile {
    files: SimulatedFiles,
    name: String,
    content: SharedContent,
}

impl SimulatedFiles {
    pub(super) fn new(disk: SimulatedDisk, process: u64) -> Self {
        Self { disk, process }
    }

    /// Returns the state of the disk, unless the process has ended.
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state.lock();
        let has_ended = state.process != self.process;
        if has_ended { Err(io::Error::other("the process has ended")) } else { Ok(state) }
    }

    /// Counts a modifying operation, and fails if a fault was injected for it. Otherwise returns
    /// the state of the disk.
    fn change(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state()?;
        let change = state.changes;
        state.changes += 1;
        match state.faults.remove(&change) {
            None => return Ok(state),
            Some(DiskFault::Crash) => state.process += 1,
            Some(DiskFault::Error) => {}
            Some(DiskFault::Full) => return Err(ErrorKind::StorageFull.into()),
        }
        Err(io::Error::other("the disk has failed"))
    }

    /// Counts a read, and fails if an error was injected for it. Otherwise returns the state of the
    /// disk.
    fn read(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state()?;
        let read = state.reads;
        state.reads += 1;
        let fails = state.read_errors.remove(&read);
        if fails { Err(Errno::IO.into()) } else { Ok(state) }
    }

    fn file(&self, state: &mut State, name: &str, content: SharedContent) -> SimulatedFile {
        state.opened.retain(|file| file.upgrade().is_some_and(|file| file.lock().handles > 0));
        state.opened.push(Arc::downgrade(&content));
        content.lock().handles += 1;
        SimulatedFile { files: self.clone(), name: name.into(), content }
    }
}

impl Drop for SimulatedFile {
    fn drop(&mut self) {
        self.content.lock().handles -= 1;
    }
}

impl Files for SimulatedFiles {
    type File = SimulatedFile;

    fn create(&self, name: &str) -> io::Result<SimulatedFile> {
        self.state()?.check_descriptors()?;
        let content = SharedContent::default();
        let mut state = self.change()?;
        state.change_directory(vec![(name.into(), Some(Arc::clone(&content)))]);
        Ok(self.file(&mut state, name, content))
    }

    fn open(&self, name: &str) -> io::Result<SimulatedFile> {
        let mut state = self.read()?;
        state.check_descriptors()?;
        let content = state.directory.get(name).cloned().ok_or(ErrorKind::NotFound)?;
        Ok(self.file(&mut state, name, content))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let state = self.read()?;
        state.check_descriptors()?;
        Ok(state.directory.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.change()?;
        let content = state.directory.get(from).cloned().ok_or(ErrorKind::NotFound)?;
        state.change_directory(vec![(from.into(), None), (to.into(), Some(content))]);
        drop(state);
        self.sync()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if !self.state()?.directory.contains_key(name) {
            return Err(ErrorKind::NotFound.into());
        }
        let mut state = self.change()?;
        state.change_directory(vec![(name.into(), None)]);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.change()?;
        state.synced = state.directory.clone();
        state.unsynced.clear();
        Ok(())
    }

    fn path(&self, name: &str) -> PathBuf {
        name.into()
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        let state = self.disk.state.lock();
        if state.is_space_hidden {
            return None;
        }
        let total = state.space?;
        let free = total.saturating_sub(state.used_space());
        Some(DiskSpace { total_bytes: total as u64, free_bytes: free as u64 })
    }

    fn segment_size(&self) -> u64 {
        self.disk.segment_size
    }

    fn padded_size(&self) -> u64 {
        self.disk.segment_size / 2
    }
}

impl File for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        let _alive = self.files.state()?;
        Ok(self.content.lock().cached.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = with_path(self.name.as_ref(), self.files.read())?;
        let content = self.content.lock();
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let sectors = offset / SECTOR..(offset + buffer.len()).div_ceil(SECTOR);
        if state.fails_all_reads || content.unreadable.range(sectors).next().is_some() {
            return with_path(self.name.as_ref(), Err(Errno::IO));
        }
        let bytes = content.cached.get(offset..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let state = self.files.change()?;
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let growth = (offset + bytes.len()).saturating_sub(self.content.lock().cached.len());
        // On a copy-on-write file system, even an overwrite needs free space. A real system may
        // report a full disk either during the write or only during the later sync. To cover both
        // cases, check the space for an overwrite here in every third operation, and otherwise
        // leave that check to `sync`.
        let reserves_space = state.is_copy_on_write && state.changes % 3 == 0;
        state.check_space(if reserves_space { bytes.len() } else { growth })?;
        let mut content = self.content.lock();
        // A sector that is overwritten completely becomes readable again, because the disk stores
        // it in a new place, as btrfs does.
        let replaced = offset.div_ceil(SECTOR)..(offset + bytes.len()) / SECTOR;
        content.unreadable.retain(|sector| !replaced.contains(sector));
        write(&mut content.cached, offset, bytes);
        content.unsynced.push((offset, bytes.to_vec()));
        Ok(())
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.write_at(&vec![0; usize::try_from(size).map_err(io::Error::other)?], 0)
    }

    fn drop_cache(&self, length: u64) {
        if let Ok(_alive) = self.files.state() {
            self.content.lock().drop_cache_before(usize::try_from(length).unwrap_or(usize::MAX));
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut change = self.files.change().map(drop);
        let state = self.files.state()?;
        if state.is_copy_on_write {
            let bytes = self.content.lock().unsynced_space();
            change = change.and(state.check_space(bytes));
        }
        let content = &mut *self.content.lock();
        let has_lost_pages = content.writeback_error_for.take() == Some(self.files.process);
        for (offset, bytes) in content.unsynced.drain(..) {
            // If the sync fails, discard the pending writes. Their bytes stay visible in the page
            // cache but never reach the disk, as on Linux.
            if change.is_ok() {
                write(&mut content.synced, offset, &bytes);
            }
        }
        if has_lost_pages { with_path(self.name.as_ref(), Err(Errno::IO)) } else { change }
    }

    fn is_in_place(&self) -> io::Result<bool> {
        let state = self.files.state()?;
        Ok(state.directory.get(&self.name).is_some_and(|found| Arc::ptr_eq(found, &self.content)))
    }
}
