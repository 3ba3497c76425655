//! Access to the snapshots of a server.

use std::io;

use super::files::Files;
use super::snapshot_file::{SnapshotReader, SnapshotWriter, name};
use super::transfer::{IncomingSnapshot, OutgoingSnapshot};
use crate::entry::Position;
use crate::snapshot::SnapshotHeader;

/// Reads and writes snapshots. A clone can do so in another thread.
#[derive(Clone, Debug)]
pub(crate) struct Snapshots<F: Files> {
    files: F,
}

impl<F: Files> Snapshots<F> {
    pub(crate) fn new(files: F) -> Self {
        Self { files }
    }

    /// Creates a snapshot. Write the state of the machine to it, then call
    /// [`finish`](SnapshotWriter::finish).
    pub(crate) fn create(&self, header: &SnapshotHeader) -> io::Result<SnapshotWriter<F>> {
        SnapshotWriter::new(self.files.clone(), header)
    }

    /// Opens a snapshot. The reader returns the state of the machine.
    pub(crate) fn open(
        &self,
        at: Position,
    ) -> io::Result<(SnapshotHeader, SnapshotReader<F::File>)> {
        let name = name(at);
        SnapshotReader::new(self.files.open(&name)?, self.files.path(&name))
    }

    /// Opens a snapshot to send it. It stays readable when a newer one replaces it.
    pub(crate) fn send(&self, at: Position) -> io::Result<OutgoingSnapshot<F::File>> {
        self.files.open(&name(at)).and_then(OutgoingSnapshot::new)
    }

    /// Begins to receive a snapshot of this size, or continues where an earlier process has
    /// stopped.
    pub(crate) fn receive(&self, at: Position, size: u64) -> io::Result<IncomingSnapshot<F>> {
        IncomingSnapshot::new(self.files.clone(), at, size)
    }
}
