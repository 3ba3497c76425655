//! Stores the snapshots of a member. Each snapshot has its own file.
//!
//! # Invariants
//!
//! - **A file with the name of a snapshot is complete, synced and verified.** It is written under a
//!   temporary name, and renamed at the end. A failed write is remembered, and prevents the rename.
//! - **The latest snapshot is never removed.** Older ones are deleted only after the rename of
//!   their successor is durable.

pub(super) mod format;

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use self::format::{Appender, BLOCK, ChecksumChain, SnapshotReader};
use super::error::{if_found, is_shortage};
use super::files::{File, Files};
use super::names::{MemberFiles, Name};
use crate::id::{LogId, SnapshotId};

/// The snapshots of a member. Any number of threads can use its clones, and the data directory
/// stays locked for as long as one exists.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore<F: Files> {
    files: MemberFiles<F>,
    /// The number of `SnapshotWriter`s created so far. It gives each writer a unique name for its
    /// temporary file.
    writers: Arc<AtomicU64>,
}

impl<F: Files> SnapshotStore<F> {
    pub(super) fn new(files: &MemberFiles<F>) -> Self {
        Self { files: files.clone(), writers: Arc::default() }
    }

    /// Returns the files of the member that owns these snapshots.
    pub(crate) fn files(&self) -> &MemberFiles<F> {
        &self.files
    }

    /// Returns the latest snapshot that the directory contains now.
    pub(crate) fn latest(&self) -> io::Result<Option<SnapshotId>> {
        for name in self.files.list()?.into_iter().rev() {
            if let Name::Snapshot(last) = name {
                let size = self.files.open(name)?.size()?;
                return Ok(Some(SnapshotId { last, size }));
            }
        }
        Ok(None)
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

    /// Opens the content of a snapshot, which stays readable even after a later snapshot has
    /// replaced it. Fails with `NotFound` if that has happened already.
    pub(crate) fn open(&self, id: SnapshotId) -> io::Result<SnapshotReader<F>> {
        SnapshotReader::open(&self.files, Name::Snapshot(id.last), id.last)
    }

    /// Opens a snapshot in order to send it to another server.
    pub(crate) fn open_outgoing(&self, id: SnapshotId) -> io::Result<Outgoing<F>> {
        let file = self.files.open(Name::Snapshot(id.last))?;
        Ok(Outgoing { files: self.files.clone(), id, file })
    }

    /// Begins to receive a snapshot, or resumes an interrupted transfer of the same snapshot.
    /// Deletes any other snapshot that was only partly received.
    pub(crate) fn open_incoming(&self, id: SnapshotId) -> io::Result<Incoming<F>> {
        let name = Name::Incoming(id.last, id.size);
        self.files.remove_if(|other| matches!(other, Name::Incoming(..)) && other != name)?;
        let file = match if_found(self.files.open(name))? {
            Some(file) if file.size()? <= id.size => file,
            _ => self.files.create(name)?,
        };
        Ok(Incoming { files: self.files.clone(), id, file: Appender::new(file)? })
    }

    /// Checks one part of a snapshot for corruption, so that a large snapshot can be verified in
    /// small steps. Pass an `offset` of 0 for the first part, and then the offset that the previous
    /// call returned.
    pub(crate) fn verify_part(&self, id: SnapshotId, offset: u64) -> Verified {
        let verify = || {
            let file = self.open(id)?;
            file.check_size(id.size)?;
            file.verify_part(offset)
        };
        match verify() {
            Ok(Some(end)) => Verified::UpTo(end),
            Ok(None) => Verified::ToEnd,
            Err(error) if is_shortage(&error) => Verified::Postponed,
            // Any other error counts as corruption, including an I/O error, because that is how
            // btrfs and ZFS report a flipped bit.
            Err(error) => Verified::Corrupt(error.to_string()),
        }
    }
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
    /// The part could not be verified now, and should be tried again later. The process ran out of
    /// file descriptors.
    Postponed,
}

/// A snapshot that is being sent to another server. It stays readable even after a newer snapshot
/// has replaced it.
#[derive(Debug)]
pub(crate) struct Outgoing<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: F::File,
}

impl<F: Files> Outgoing<F> {
    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns a range of the file without verifying its checksums. Fails with `InvalidData` if the
    /// file's size differs from the size in the snapshot's id.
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

    /// Works like `finish`, but first calls `check` with a reader for the written content and with
    /// the size of the file. If `check` fails, the snapshot is discarded.
    pub(crate) fn finish_with_check(
        mut self,
        check: impl FnOnce(&mut dyn Read, u64) -> io::Result<()>,
    ) -> io::Result<SnapshotId> {
        self.end_block()?;
        self.file.sync()?;
        let size = self.file.size();
        let mut content = SnapshotReader::open(&self.files, self.name, self.last)?;
        check(&mut content, size)?;
        // Read the rest of the file, so that all checksums are verified even if the check stopped
        // early. The reader remembers errors, so this also fails if the check ignored a read error.
        io::copy(&mut content, &mut io::sink())?;
        publish(&self.files, self.name, self.last)?;
        Ok(SnapshotId { last: self.last, size })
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
        // Remove the temporary file of an unfinished snapshot. A finished snapshot has been
        // renamed, so it is not affected. An error can be ignored, because the next start removes
        // temporary files too.
        let _ = self.files.remove(self.name);
    }
}

/// A snapshot that is being received. After an I/O error, the caller must drop this value and call
/// `open_incoming` again.
#[derive(Debug)]
pub(crate) struct Incoming<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: Appender<F::File>,
}

impl<F: Files> Incoming<F> {
    pub(crate) fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns how many bytes of the snapshot have arrived.
    pub(crate) fn received(&self) -> u64 {
        self.file.size()
    }

    /// Returns whether the partly received file still exists. The file is deleted if this server
    /// stores a snapshot that is at least as recent while the transfer is in progress.
    pub(crate) fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    /// Appends those bytes of a chunk that have not been received yet. Ignores a chunk that starts
    /// beyond the received bytes, because it would leave a gap. An empty chunk writes nothing: the
    /// sender uses it to ask how much has arrived.
    pub(crate) fn write_chunk(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        // After a retransmission, the chunk may begin with bytes that the file already contains.
        let known = self.received().checked_sub(offset);
        let new = known.and_then(|known| data.get(usize::try_from(known).ok()?..));
        let Some(new @ [_, ..]) = new else { return Ok(()) };
        if self.received() + new.len() as u64 > self.id.size {
            return Err(io::Error::new(ErrorKind::InvalidData, "the snapshot exceeds its size"));
        }
        self.file.append(new)
    }

    /// Verifies the snapshot, and makes it durable.
    ///
    /// Fails with `InvalidData` if the snapshot is corrupt. In that case the received data is
    /// discarded, and the next transfer starts from the first byte.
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

/// Renames the synced temporary file `name` to the final name of the snapshot, and removes older
/// snapshots.
fn publish(files: &MemberFiles<impl Files>, name: Name, last: LogId) -> io::Result<()> {
    files.rename(name, Name::Snapshot(last))?;
    // Ignore errors during the cleanup. The rename has made the new snapshot durable, and an error
    // would make the caller believe otherwise. The next snapshot or the next start retries the
    // removal.
    let _ = files.remove_if(|other| other.is_superseded_by(last));
    Ok(())
}
