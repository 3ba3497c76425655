//! Creates, sends and receives snapshots.
//!
//! # Invariants
//!
//! - **A file with the name of a snapshot is complete, synced and read back.** It is written under another name. A failed
//!   write is remembered, and prevents the rename.
//! - **The latest snapshot is never removed.** Older ones are deleted only after the rename of their successor is
//!   durable.

pub(super) mod file;
pub(super) mod transfer;

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rustix::io::Errno;

use self::file::{Appender, BLOCK, ChecksumChain, SnapshotReader};
use super::error::{error_code, if_found, is_shortage};
use super::files::{File, Files};
use super::names::{MemberFiles, Name};
use crate::disk::checkpoints::Checkpoints;
use crate::id::{LogId, MachineKind, SnapshotId};

/// The snapshots of a member. A clone can use them in another thread.
#[derive(Clone, Debug)]
pub(crate) struct Snapshots<F: Files> {
    files: MemberFiles<F>,
    /// Counts the writers, so that each one has its own file.
    writers: Arc<AtomicU64>,
    /// For a machine on disk, these take the place of the files.
    checkpoints: Option<Checkpoints<F>>,
}

impl<F: Files> Snapshots<F> {
    pub(super) fn new(files: MemberFiles<F>, checkpoints: Option<Checkpoints<F>>) -> Self {
        Self { files, writers: Arc::default(), checkpoints }
    }

    /// Returns the checkpoints, if the member has a machine on disk.
    pub(crate) fn checkpoints(&self) -> Option<&Checkpoints<F>> {
        self.checkpoints.as_ref()
    }

    pub(crate) fn machine(&self) -> MachineKind {
        if self.checkpoints.is_some() { MachineKind::OnDisk } else { MachineKind::InMemory }
    }

    /// Begins a snapshot. Write its content, then call [`finish`](SnapshotWriter::finish).
    pub(crate) fn create(&self, last: LogId) -> io::Result<SnapshotWriter<F>> {
        let number = self.writers.fetch_add(1, Ordering::Relaxed);
        let name = Name::NewSnapshot(number);
        let files = self.files.clone();
        let checksums = ChecksumChain::new(last);
        let file = Appender::new(files.create(name)?)?;
        Ok(SnapshotWriter { files, name, last, file, block: Vec::new(), checksums })
    }

    /// Opens the content of a snapshot. It stays readable when another snapshot replaces the file.
    pub(crate) fn open(&self, last: LogId) -> io::Result<SnapshotReader<F>> {
        SnapshotReader::open(&self.files, Name::Snapshot(last), last)
    }

    /// Returns the latest snapshot that the directory has now.
    pub(crate) fn latest(&self) -> io::Result<Option<SnapshotId>> {
        if let Some(checkpoints) = &self.checkpoints {
            return Ok(checkpoints.latest());
        }
        for name in self.files.list()?.into_iter().rev() {
            if let Name::Snapshot(last) = name {
                let size = self.files.open(name)?.size()?;
                return Ok(Some(SnapshotId::of_file(last, size)));
            }
        }
        Ok(None)
    }

    /// Opens the file of a snapshot for a transfer. It stays readable when another snapshot replaces it.
    pub(crate) fn open_file(&self, id: SnapshotId) -> io::Result<SnapshotFile<F>> {
        let file = self.files.open(Name::Snapshot(id.last))?;
        Ok(SnapshotFile { files: self.files.clone(), id, file })
    }

    /// Verifies a part of the file. `offset` is 0, or the end of the previous part.
    pub(crate) fn verify_part(&self, id: SnapshotId, offset: u64) -> Verified {
        let verify = || {
            if let Some(checkpoints) = &self.checkpoints {
                // A database keeps its own position, so the offset only counts the steps.
                return Ok(checkpoints.scrub()?.then_some(offset + 1));
            }
            let file = self.open(id.last)?;
            file.check_size(id.size)?;
            file.verify_part(offset)
        };
        Verified::of(verify())
    }

    /// Verifies a part of a snapshot that a reader has failed on. A database is checked as a whole, because its scrub
    /// may be in the middle of a pass.
    pub(crate) fn verify_suspect(&self, id: SnapshotId, offset: u64) -> Verified {
        match &self.checkpoints {
            Some(checkpoints) => Verified::of(checkpoints.check().map(|()| None)),
            None => self.verify_part(id, offset),
        }
    }

    /// Does the work that shortens the pause of the state machine for the next snapshot.
    pub(crate) fn prepare(&self) -> io::Result<()> {
        self.checkpoints.as_ref().map_or(Ok(()), Checkpoints::prepare)
    }

    /// Frees the space that the latest snapshot no longer needs. Only a database has such space.
    ///
    /// Fails with `ResourceBusy` if it has to wait for a read, and with `Unsupported` if the file system has no holes.
    pub(crate) fn trim(&self) -> io::Result<()> {
        let Some(checkpoints) = &self.checkpoints else { return Ok(()) };
        checkpoints.trim().map_err(|error| {
            let text = format!("the database cannot give its free pages back: {error}");
            match error_code(&error) {
                Some(Errno::NOTSUP) => io::Error::new(ErrorKind::Unsupported, text),
                _ => io::Error::new(error.kind(), text),
            }
        })
    }

    /// Begins to receive a snapshot, or continues an earlier attempt. Deletes other incomplete ones.
    pub(crate) fn receive(&self, id: SnapshotId) -> io::Result<IncomingSnapshot<F>> {
        let name = Name::Incoming(id.last, id.size);
        self.files.remove_if(|other| matches!(other, Name::Incoming(..)) && other != name)?;
        let file = match if_found(self.files.open(name))? {
            Some(file) if file.size()? <= id.size => file,
            _ => self.files.create(name)?,
        };
        Ok(IncomingSnapshot { files: self.files.clone(), id, file: Appender::new(file)? })
    }
}

/// The open file of a snapshot.
#[derive(Debug)]
pub(crate) struct SnapshotFile<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: F::File,
}

impl<F: Files> SnapshotFile<F> {
    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns a part of the file, unverified. Fails with `InvalidData` if the file has another size.
    pub(crate) fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        let size = self.file.size()?;
        if size != self.id.size {
            return Err(self.files.corruption(Name::Snapshot(self.id.last), size).into());
        }
        if offset.saturating_add(length) > size {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.file.read_range(offset, length).map(Bytes::from)
    }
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
    /// The process has no file descriptor left, or the disk has no space for a frozen view.
    Postponed,
}

impl Verified {
    /// Takes the end of a verified part, which is `None` for the last one.
    fn of(result: io::Result<Option<u64>>) -> Self {
        match result {
            Ok(Some(end)) => Self::UpTo(end),
            Ok(None) => Self::ToEnd,
            Err(error) if is_shortage(&error) => Self::Postponed,
            // btrfs and ZFS report a flipped bit as an I/O error.
            Err(error) => Self::Corrupt(error.to_string()),
        }
    }
}

/// Writes the content of a snapshot. After an error, the snapshot cannot be finished.
#[derive(Debug)]
pub(crate) struct SnapshotWriter<F: Files> {
    files: MemberFiles<F>,
    name: Name,
    last: LogId,
    file: Appender<F::File>,
    block: Vec<u8>,
    checksums: ChecksumChain,
}

impl<F: Files> SnapshotWriter<F> {
    /// Makes the snapshot durable, and removes older ones.
    pub(crate) fn finish(self) -> io::Result<SnapshotId> {
        self.finish_with_check(|_, _| Ok(()))
    }

    /// Finishes the snapshot only if it passes a check, which gets the content and the size of the file.
    pub(crate) fn finish_with_check(
        mut self,
        check: impl FnOnce(&mut dyn Read, u64) -> io::Result<()>,
    ) -> io::Result<SnapshotId> {
        self.end_block()?;
        self.file.sync()?;
        let size = self.file.size();
        let mut content = SnapshotReader::open(&self.files, self.name, self.last)?;
        check(&mut content, size)?;
        // This verifies the rest, and repeats an error that the check has ignored.
        io::copy(&mut content, &mut io::sink())?;
        publish(&self.files, self.name, self.last)?;
        Ok(SnapshotId::of_file(self.last, size))
    }

    fn end_block(&mut self) -> io::Result<()> {
        assert!(self.block.len() <= BLOCK, "a reader would split this block");
        let checksum = self.checksums.add(&self.block);
        self.block.extend(checksum);
        let result = self.file.append(&self.block);
        self.block.clear();
        result
    }
}

impl<F: Files> Write for SnapshotWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..length]);
        if self.block.len() == BLOCK {
            self.end_block()?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<F: Files> Drop for SnapshotWriter<F> {
    fn drop(&mut self) {
        // If this fails, the next start removes the file. A finished file has another name.
        let _ = self.files.remove(self.name);
    }
}

/// A snapshot that arrives from another server. After an I/O error, call [`Snapshots::receive`] again.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: Appender<F::File>,
}

impl<F: Files> IncomingSnapshot<F> {
    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns how many bytes of the file this server has.
    pub(crate) fn received(&self) -> u64 {
        self.file.size()
    }

    /// Returns whether the file still exists.
    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    /// Adds the next bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.received() + bytes.len() as u64 > self.id.size {
            return Err(io::Error::new(ErrorKind::InvalidData, "the snapshot exceeds its size"));
        }
        self.file.append(bytes)
    }

    /// Verifies the snapshot, makes it durable, and removes older ones.
    ///
    /// Fails with `InvalidData` if the file is corrupt. The next attempt then begins at its start.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let name = Name::Incoming(self.id.last, self.id.size);
        self.file.sync()?;
        let error = match SnapshotReader::open(&self.files, name, self.id.last)?.verify() {
            Ok(size) if size == self.id.size => return publish(&self.files, name, self.id.last),
            Ok(size) => self.files.corruption(name, size).into(),
            Err(error) => error,
        };
        self.files.remove(name)?;
        Err(error)
    }
}

/// Gives a synced file the name of its snapshot, and removes older snapshots.
fn publish(files: &MemberFiles<impl Files>, name: Name, last: LogId) -> io::Result<()> {
    files.rename(name, Name::Snapshot(last))?;
    // The caller must learn that the snapshot counts now. The next snapshot or start retries the removal.
    let _ = files.remove_if(|other| other.is_superseded_by(last));
    Ok(())
}
