//! Writes a database that arrives from another server or from a backup.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use super::piece::{self, PlacedRun};
use crate::disk::volume::blocks::BLOCK;
use crate::disk::volume::{Volume, may_be_corruption};
use crate::id::SnapshotId;
use crate::storage::error::if_found;
use crate::storage::files::Files;
use crate::storage::names::{MemberFiles, Name};
use crate::storage::piece::Piece;

/// The number of syncs of the incoming file per commit of its volume. Only a commit records the progress of the
/// transfer.
const SYNCS_PER_COMMIT: u64 = 4;

/// A partly received database, stored in its own volume. After an I/O error, the caller must drop this value and open
/// the file again.
///
/// Each commit of the volume stores the number of bytes received so far as the length of the database. An interrupted
/// transfer resumes from the length in the last commit.
#[derive(Debug)]
pub(super) struct IncomingDatabase {
    id: SnapshotId,
    volume: Arc<Volume>,
    header: Vec<u8>,
    received: u64,
    /// The file is synced each time this many bytes have been written. A single large sync at the end would keep the
    /// disk busy for so long that writes to the Raft log would stall.
    sync_interval: u64,
    unsynced_bytes: u64,
    syncs: u64,
}

impl IncomingDatabase {
    pub(super) fn open(files: &MemberFiles<impl Files>, id: SnapshotId) -> io::Result<Self> {
        let name = name_of(id);
        files.remove_if(|other| matches!(other, Name::IncomingDatabase(..)) && other != name)?;
        let volume = match resume(files, name)? {
            Some(volume) => volume,
            None => Volume::create(Box::new(files.create(name)?), files.path(name))?,
        };
        let commit_interval = files.directory.segment_size().max(Piece::MAX_BYTES);
        Ok(Self {
            id,
            header: volume.header(),
            received: volume.length(),
            volume,
            sync_interval: commit_interval / SYNCS_PER_COMMIT,
            unsynced_bytes: 0,
            syncs: 0,
        })
    }

    pub(super) fn id(&self) -> SnapshotId {
        self.id
    }

    /// Returns the number of bytes of the database received so far.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Writes the piece that begins at `offset`. The piece is ignored if it begins after the end of the received data,
    /// or if all of it was already received.
    pub(super) fn write(&mut self, offset: u64, piece: &Piece) -> io::Result<()> {
        let runs = piece::place(piece, offset)?;
        let end = offset.saturating_add(piece.length);
        if end > self.id.size {
            return Err(io::Error::new(ErrorKind::InvalidData, "the database exceeds its size"));
        }
        if offset > self.received || end <= self.received {
            return Ok(());
        }
        self.volume.grow(end)?;
        for run in runs {
            self.write_run(&run)?;
        }
        self.received = end;
        if self.unsynced_bytes >= self.sync_interval {
            self.sync()?;
        }
        Ok(())
    }

    /// Writes one run of a piece. A retransmitted piece may overwrite blocks that the volume has already committed.
    /// That is safe, because the new content is identical to the old.
    fn write_run(&mut self, run: &PlacedRun<'_>) -> io::Result<()> {
        let bytes = run.bytes;
        if run.offset == 0 {
            self.header = bytes.to_vec();
            return Ok(());
        }
        let mut blocks = bytes.to_vec();
        blocks.resize(bytes.len().next_multiple_of(BLOCK), 0);
        self.unsynced_bytes += blocks.len() as u64;
        self.volume.write(run.offset, &blocks)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.syncs += 1;
        if self.syncs % SYNCS_PER_COMMIT == 0 {
            self.commit()
        } else {
            self.volume.prepare_commit()
        }
    }

    /// Makes the database durable, and returns its volume.
    pub(super) fn complete(self) -> io::Result<Arc<Volume>> {
        self.commit()?;
        Ok(self.volume)
    }

    fn commit(&self) -> io::Result<()> {
        self.volume.commit(&self.header, self.received)
    }

    pub(super) fn name(&self) -> Name {
        name_of(self.id)
    }

    pub(super) fn volume(&self) -> &Arc<Volume> {
        &self.volume
    }
}

fn name_of(id: SnapshotId) -> Name {
    Name::IncomingDatabase(id.last, id.size, id.nonce.unwrap_or_default())
}

/// Opens the file that an interrupted transfer left behind. Returns `None` if the file is missing or corrupt.
fn resume(files: &MemberFiles<impl Files>, name: Name) -> io::Result<Option<Arc<Volume>>> {
    let Some(file) = if_found(files.open(name))? else { return Ok(None) };
    let open = || {
        let volume = Volume::open(Box::new(file), files.path(name))?;
        if volume.is_marked()? {
            return Ok(None);
        }
        volume.settle()?;
        Ok(Some(volume))
    };
    match open() {
        Err(error) if may_be_corruption(&error) => Ok(None),
        result => result,
    }
}
