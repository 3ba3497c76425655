//! Snapshots on their way from one server to another.

use std::io::{self, ErrorKind};

use bytes::Bytes;

use super::files::{File, Files};
use super::snapshot_file::{INCOMING, SYNC_INTERVAL, check, name, publish};
use crate::entry::Position;
use crate::rules::Rule;
use crate::snapshot::SnapshotHeader;

/// A snapshot to send. It keeps its file, even after a newer snapshot has replaced it.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot<T: File> {
    file: T,
    size: u64,
}

impl<T: File> OutgoingSnapshot<T> {
    pub(super) fn new(file: T) -> io::Result<Self> {
        let size = file.size()?;
        Ok(Self { file, size })
    }

    #[cfg(test)]
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Returns up to `length` bytes of the file.
    pub(crate) fn read(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let left = usize::try_from(self.size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; length.min(left)];
        self.file.read_at(&mut chunk, offset)?;
        Ok(chunk.into())
    }
}

/// A snapshot that arrives from another server. If the process ends, its next process can continue.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot<F: Files> {
    files: F,
    at: Position,
    size: u64,
    file: F::File,
    received: u64,
    synced: u64,
}

impl<F: Files> IncomingSnapshot<F> {
    pub(super) fn new(files: F, at: Position, size: u64) -> io::Result<Self> {
        let name = incoming_name(at);
        let mut found = None;
        for other in files.list()?.iter().filter(|other| other.ends_with(INCOMING)) {
            if *other == name {
                found = Some(files.open(&name)?);
            } else {
                files.remove(other)?;
            }
        }
        let (file, received) = match found {
            Some(file) if file.size()? <= size => {
                let received = file.size()?;
                (file, received)
            }
            _ => (files.create(&name)?, 0),
        };
        Ok(Self { files, at, size, file, received, synced: received })
    }

    /// Returns how many bytes of the file this server has.
    pub(crate) fn received(&self) -> u64 {
        self.received
    }

    /// Returns the size of the whole file in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    /// Adds the next bytes.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let received = self.received + bytes.len() as u64;
        if received > self.size {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "the snapshot is longer than its size",
            ));
        }
        self.file.write_at(bytes, self.received)?;
        self.received = received;
        if received - self.synced >= SYNC_INTERVAL {
            self.sync()?;
            self.synced = received;
        }
        Ok(())
    }

    /// Syncs the file, or removes it: after an error, the page cache has bytes that the disk never gets.
    fn sync(&self) -> io::Result<()> {
        self.file.sync().inspect_err(|_| drop(self.files.remove(&incoming_name(self.at))))
    }

    /// Checks the whole file. Then it becomes the latest snapshot. If the file is damaged, it is
    /// removed, and the next transfer begins at its start.
    pub(crate) fn finish(self) -> io::Result<SnapshotHeader> {
        let incoming = incoming_name(self.at);
        self.sync()?;
        let checked = check(&self.files, &incoming).and_then(|(header, _)| {
            let is_expected = header.at == self.at;
            let other = || io::Error::new(ErrorKind::InvalidData, "another snapshot has arrived");
            if is_expected { Ok(header) } else { Err(other()) }
        });
        match checked {
            Ok(header) => {
                publish(&self.files, &incoming, self.at)?;
                Ok(header)
            }
            Err(error) => {
                self.files.remove(&incoming)?;
                Err(error)
            }
        }
    }
}

/// Returns the name of a snapshot that is not complete.
fn incoming_name(at: Position) -> String {
    let end = if Rule::InstallByRename.is_off() { "" } else { INCOMING };
    name(at) + end
}
