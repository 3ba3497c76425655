//! The content of a snapshot: the length of the header in 8 bytes, the header, and the user's state.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::responses::Responses;
use super::sessions::Sessions;
use crate::consensus::Log;
use crate::encoding::{decode, encode};
use crate::entry::{LogEntry, Payload, Timestamp};
use crate::id::{LogId, SnapshotId};
use crate::membership::Membership;
use crate::storage::{Files, Snapshots};

/// A captured state that can be written to a file. [`snapshot`](crate::State::snapshot) returns it.
pub struct Snapshot {
    write: Box<WriteState>,
}

type WriteState = dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send;

impl Snapshot {
    /// Returns a snapshot that this closure writes. The writer is buffered.
    ///
    /// If any write fails, the server discards the snapshot, even if the closure returns `Ok`.
    pub fn new(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Self {
        Self { write: Box::new(write) }
    }

    pub(crate) fn write_to(self, file: &mut dyn Write) -> io::Result<()> {
        (self.write)(file)
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}

/// The library's part of the replicated state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The last applied entry.
    pub last: LogId,
    /// The time of that entry.
    pub time: Timestamp,
    pub membership: Arc<Membership>,
    pub sessions: Sessions,
    pub(super) responses: Responses,
}

impl Header {
    /// Advances to the next entry. Returns whether the entry takes effect.
    pub(crate) fn apply(&mut self, entry: &LogEntry) -> bool {
        (self.last, self.time) = (entry.id, entry.time);
        if let Payload::Membership(membership) = &entry.payload {
            self.membership = Arc::clone(membership);
        }
        self.sessions.apply(&entry.payload)
    }

    fn encode(&self) -> Vec<u8> {
        let mut header = Vec::new();
        encode(self, &mut header);
        [&(header.len() as u64).to_le_bytes(), &header[..]].concat()
    }
}

/// A snapshot that is not written yet.
#[derive(Debug)]
pub(crate) struct CapturedSnapshot {
    pub header: Header,
    pub(super) state: Snapshot,
}

impl CapturedSnapshot {
    pub(crate) fn write_to(self, file: &mut dyn Write) -> io::Result<()> {
        file.write_all(&self.header.encode())?;
        self.state.write_to(file)
    }
}

/// An open snapshot file. It stays readable when a newer snapshot replaces it.
pub(crate) struct StoredSnapshot {
    pub id: SnapshotId,
    pub header: Header,
    pub(super) state: Box<dyn Read + Send>,
}

impl StoredSnapshot {
    pub(crate) fn open(snapshots: &Snapshots<impl Files>, id: SnapshotId) -> io::Result<Self> {
        let mut file = snapshots.open(id.last)?;
        let (mut length, mut header) = ([0; 8], Vec::new());
        file.read_exact(&mut length)?;
        file.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut header)?;
        let header = decode(&header.into()).map_err(io::Error::other)?;
        Ok(Self { id, header, state: Box::new(file) })
    }

    /// Returns the whole content, as it was written.
    pub(crate) fn into_content(self) -> impl Read {
        io::Cursor::new(self.header.encode()).chain(self.state)
    }

    /// Returns a log that continues after the snapshot.
    pub(crate) fn empty_log(&self) -> Log {
        Log::after(self.header.last, self.header.time, Arc::clone(&self.header.membership))
    }
}

impl fmt::Debug for StoredSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}

#[cfg(test)]
impl StoredSnapshot {
    /// Returns a snapshot without members and without a file.
    pub(crate) fn of(last: LogId, state: impl Read + Send + 'static) -> Self {
        let header = Header { last, ..Header::default() };
        Self { id: SnapshotId { last, size: 0 }, header, state: Box::new(state) }
    }
}
