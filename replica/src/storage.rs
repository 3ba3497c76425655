//! The data folder of a server.
//!
//! | file | content |
//! |---|---|
//! | `identity` | whose folder this is: see [`identity`] |
//! | `cluster` | the name of the cluster, if it has one |
//! | `lock` | locked while a process uses the folder |
//! | `00000001.log` … | segments of the log. Each has its full size from the beginning, and zeros at its end |
//! | `000000000700-3.snapshot` | the [snapshot](snapshot_file) up to entry 700, which has term 3 |
//! | `*.new`, `*.incoming` | unfinished files |
//! | `*.damaged` | files that could not be read. They are kept until the first start after the server has recovered |
//!
//! The log consists of [batches](batch). Each one is written in one piece and then synced, and the
//! next one is written only afterwards. In the log, an entry replaces everything from its index on.
//! Each batch repeats the term, the vote and the position of the latest snapshot, so any segment
//! can be the first one. The snapshot has the membership.

mod batch;
mod error;
mod files;
mod folder;
mod identity;
mod open;
mod recovery;
mod segment;
#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), allow(dead_code, reason = "the tests of this module use more of it"))]
pub(crate) mod simulated;
mod snapshot_file;
mod snapshots;
#[cfg(test)]
pub(crate) mod tests;
mod transfer;
mod upkeep;

use std::sync::Arc;

use crate::entry::{HardState, LogEntry, Position};
use crate::membership::DiskId;
use crate::rules::Rule;
use batch::Header;
use segment::{Needed, Segment};
use upkeep::Shared;

pub(crate) use error::{OpenError, WriteError};
pub(crate) use files::{File, Files};
pub(crate) use folder::Folder;
pub(crate) use open::{Inspection, Recovered};
#[cfg(feature = "testing")]
pub(crate) use simulated::{Fault, SimulatedDisk, SimulatedFiles};
pub(crate) use snapshots::Snapshots;
pub(crate) use transfer::IncomingSnapshot;
pub(crate) use upkeep::Upkeep;

/// The memory that the log keeps for the next batch, in bytes.
const MAX_BUFFER: usize = 1 << 20;

/// The log on the disk. One thread writes to it.
#[derive(Debug)]
pub(crate) struct Storage<F: Files> {
    files: F,
    disk: DiskId,
    /// The segment that is being written.
    segment: Segment<F>,
    /// All segments that the log needs, the oldest first.
    segments: Vec<Needed>,
    /// The header of the last batch. The next one repeats most of it.
    header: Header,
    /// The last entry of the log.
    last: Position,
    buffer: Vec<u8>,
    shared: Arc<Shared<F>>,
    has_failed: bool,
}

impl<F: Files> Storage<F> {
    /// Writes a batch. When this returns, the disk has the batch. After a crash, the log has either
    /// all of it or nothing.
    ///
    /// An entry replaces everything from its index on, including entries before it in the same
    /// batch.
    pub(crate) fn write<'a>(
        &mut self,
        state: Option<HardState>,
        entries: impl IntoIterator<Item = &'a LogEntry>,
    ) -> Result<(), WriteError> {
        if self.has_failed && !Rule::StopAfterFailure.is_off() {
            return Err(WriteError::Failed(std::io::Error::other("an earlier write has failed")));
        }
        let mut last = self.last;
        let before =
            if Rule::RepeatVote.is_off() { HardState::default() } else { self.header.state };
        let header = Header {
            previous: self.header.checksum,
            number: self.header.number + 1,
            state: state.unwrap_or(before),
            last,
            ..self.header
        };
        let entries = entries.into_iter().inspect(|entry| last = entry.at);
        let header = header.write(self.disk, entries, &mut self.buffer);
        let size = self.buffer.len() as u64;
        if self.segment.size - self.segment.end < size {
            let segment = self.shared.spare().take(size).map_err(WriteError::NoRoom)?;
            self.segments.push(Needed { number: segment.number, after: self.last.index });
            self.segment = segment;
        }
        let Segment { file, end, .. } = &mut self.segment;
        let sync = |()| if Rule::SyncBatches.is_off() { Ok(()) } else { file.sync() };
        if let Err(error) = file.write_at(&self.buffer, *end).and_then(sync) {
            self.has_failed = true;
            return Err(WriteError::Failed(error));
        }
        *end += size;
        self.buffer.shrink_to(MAX_BUFFER);
        (self.header, self.last) = (header, last);
        self.shared.progress().synced = header;
        Ok(())
    }

    /// Notes that the disk has a snapshot, of this server or from the leader. [`Upkeep`] deletes
    /// the segments that are no longer needed.
    ///
    /// If the log has no such entry, it becomes an empty log after the snapshot.
    pub(crate) fn compact(&mut self, snapshot: Position) {
        if snapshot.index <= self.header.snapshot.index {
            return;
        }
        self.header.snapshot = snapshot;
        self.release(snapshot);
    }

    /// Gives up the segments that a snapshot on the disk replaces. Further batches still continue the old log.
    pub(crate) fn release(&mut self, snapshot: Position) {
        let first = self.segments.iter().rposition(|segment| segment.after <= snapshot.index);
        self.segments.drain(..first.unwrap_or(0));
        self.shared.progress().oldest = self.segments[0].number;
    }

    /// Notes that the server has got back all entries that it had lost. The next batch makes this
    /// durable.
    pub(crate) fn end_loss(&mut self) {
        self.header.has_lost_entries = false;
    }

    /// Returns access to the snapshots, for other threads.
    pub(crate) fn snapshots(&self) -> Snapshots<F> {
        Snapshots::new(self.files.clone())
    }
}
