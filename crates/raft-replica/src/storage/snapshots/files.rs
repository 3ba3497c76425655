//! Stores the snapshots of a state machine in memory. Each snapshot has its own file.
//!
//! # Invariants
//!
//! - **A file with the name of a snapshot is complete, synced and verified.** It is written under a temporary name, and
//!   renamed at the end. A failed write is remembered, and prevents the rename.
//! - **The latest snapshot is never removed.** Older ones are deleted only after the rename of their successor is
//!   durable.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::format::{Appender, BLOCK, ChecksumChain, SnapshotReader};
use super::{Depth, FoundSnapshot, Incoming, Outgoing, SnapshotContent, SnapshotStore, Verified};
use crate::id::{LogId, MachineKind, SnapshotId};
use crate::storage::error::{if_found, needs_redb, other_kind_of_leader};
use crate::storage::files::{File, Files};
use crate::storage::names::{MemberFiles, Name};
use crate::storage::salvage::Salvage;

/// The snapshot files of a member.
#[derive(Debug)]
pub(crate) struct SnapshotFiles<F: Files> {
    files: MemberFiles<F>,
    /// The number of `SnapshotWriter`s created so far. It gives each writer a unique name for its temporary file.
    writers: AtomicU64,
}

impl<F: Files> SnapshotFiles<F> {
    pub(crate) fn new(files: &MemberFiles<F>) -> Self {
        Self { files: files.clone(), writers: AtomicU64::new(0) }
    }

    fn reader(&self, last: LogId) -> io::Result<SnapshotReader<F>> {
        SnapshotReader::open(&self.files, Name::Snapshot(last), last)
    }
}

impl<F: Files> SnapshotStore<F> for SnapshotFiles<F> {
    fn machine(&self) -> MachineKind {
        MachineKind::InMemory
    }

    fn recover(
        &self,
        names: &[Name],
        _: Depth,
        salvage: &mut Salvage,
    ) -> io::Result<FoundSnapshot> {
        // Fail if the member has a database, which this store cannot read. If the store ignored the database, recovery
        // would conclude that the snapshot is lost, and would treat an intact member as corrupt.
        if names.iter().any(|name| name.is_database()) {
            return Err(needs_redb());
        }
        let mut found = FoundSnapshot::default();
        for &name in names.iter().rev() {
            let Name::Snapshot(last) = name else { continue };
            let verified = self.reader(last).and_then(SnapshotReader::verify);
            match salvage.find_corruption(&self.files, name, verified)? {
                Ok(size) => {
                    found.id = Some(SnapshotId::of_file(last, size));
                    break;
                }
                Err(corruption) => found.report(corruption),
            }
        }
        Ok(found)
    }

    fn resume(&self, recovered: Option<SnapshotId>, _: u64) -> io::Result<Option<SnapshotId>> {
        Ok(recovered)
    }

    fn latest(&self) -> io::Result<Option<SnapshotId>> {
        for name in self.files.list()?.into_iter().rev() {
            if let Name::Snapshot(last) = name {
                let size = self.files.open(name)?.size()?;
                return Ok(Some(SnapshotId::of_file(last, size)));
            }
        }
        Ok(None)
    }

    fn create(&self, last: LogId) -> io::Result<SnapshotWriter<F>> {
        let number = self.writers.fetch_add(1, Ordering::Relaxed);
        let name = Name::NewSnapshot(number);
        let files = self.files.clone();
        let checksums = ChecksumChain::new(last);
        let file = Appender::new(files.create(name)?)?;
        Ok(SnapshotWriter { files, name, last, file, block: Vec::new(), checksums })
    }

    fn open(&self, id: SnapshotId) -> io::Result<SnapshotContent> {
        Ok(SnapshotContent { bytes: Box::new(self.reader(id.last)?), pieces: None })
    }

    fn open_outgoing(&self, id: SnapshotId) -> io::Result<Box<dyn Outgoing>> {
        // Change the error's kind to `Other`. The caller would take `NotFound` to mean that a later snapshot has
        // replaced this one, and would ignore the error. But the file may also have been deleted by accident, which
        // must be reported.
        let file = self.files.open(Name::Snapshot(id.last)).map_err(io::Error::other)?;
        Ok(Box::new(OutgoingFile { files: self.files.clone(), id, file }))
    }

    fn open_incoming(&self, id: SnapshotId) -> io::Result<Box<dyn Incoming>> {
        if id.is_checkpoint() {
            return Err(other_kind_of_leader());
        }
        let name = Name::Incoming(id.last, id.size);
        self.files.remove_if(|other| matches!(other, Name::Incoming(..)) && other != name)?;
        let file = match if_found(self.files.open(name))? {
            Some(file) if file.size()? <= id.size => file,
            _ => self.files.create(name)?,
        };
        Ok(Box::new(IncomingFile { files: self.files.clone(), id, file: Appender::new(file)? }))
    }

    fn verify_part(&self, id: SnapshotId, offset: u64) -> Verified {
        let verify = || {
            let file = self.reader(id.last)?;
            file.check_size(id.size)?;
            file.verify_part(offset)
        };
        Verified::of(verify())
    }
}

/// The open file of a snapshot.
#[derive(Debug)]
struct OutgoingFile<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: F::File,
}

impl<F: Files> Outgoing for OutgoingFile<F> {
    fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns a range of the file without verifying its checksums. Fails with `InvalidData` if the file's size differs
    /// from the size in the snapshot's id.
    fn read_chunk(&self, offset: u64, length: u64) -> io::Result<Bytes> {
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

    /// Works like `finish`, but first calls `check` with a reader for the written content and with the size of the
    /// file. If `check` fails, the snapshot is discarded.
    pub(crate) fn finish_with_check(
        mut self,
        check: impl FnOnce(&mut dyn Read, u64) -> io::Result<()>,
    ) -> io::Result<SnapshotId> {
        self.end_block()?;
        self.file.sync()?;
        let size = self.file.size();
        let mut content = SnapshotReader::open(&self.files, self.name, self.last)?;
        check(&mut content, size)?;
        // Read the rest of the file, so that all checksums are verified even if the check stopped early. The reader
        // remembers errors, so this also fails if the check ignored a read error.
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
        // Remove the temporary file of an unfinished snapshot. A finished snapshot has been renamed, so it is not
        // affected. An error can be ignored, because the next start removes temporary files too.
        let _ = self.files.remove(self.name);
    }
}

/// A snapshot that arrives from another server.
#[derive(Debug)]
struct IncomingFile<F: Files> {
    files: MemberFiles<F>,
    id: SnapshotId,
    file: Appender<F::File>,
}

impl<F: Files> Incoming for IncomingFile<F> {
    fn id(&self) -> SnapshotId {
        self.id
    }

    fn received(&self) -> u64 {
        self.file.size()
    }

    fn is_in_place(&self) -> io::Result<bool> {
        self.file.is_in_place()
    }

    fn write_chunk(&mut self, offset: u64, data: &Bytes) -> io::Result<()> {
        // After a retransmission, the chunk may begin with bytes that the file already contains.
        let known = self.received().checked_sub(offset);
        let new = known.and_then(|known| data.get(usize::try_from(known).ok()?..));
        let Some(new @ [_, ..]) = new else { return Ok(()) };
        if self.received() + new.len() as u64 > self.id.size {
            return Err(io::Error::new(ErrorKind::InvalidData, "the snapshot exceeds its size"));
        }
        self.file.append(new)
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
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

/// Renames the synced temporary file `name` to the final name of the snapshot, and removes older snapshots.
fn publish(files: &MemberFiles<impl Files>, name: Name, last: LogId) -> io::Result<()> {
    files.rename(name, Name::Snapshot(last))?;
    // Ignore errors during the cleanup. The rename has made the new snapshot durable, and an error would make the
    // caller believe otherwise. The next snapshot or the next start retries the removal.
    let _ = files.remove_if(|other| other.is_superseded_by(last));
    Ok(())
}
