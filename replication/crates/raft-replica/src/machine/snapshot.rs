//! Defines the content of a snapshot, which has three parts: the length of the header in 8 bytes,
//! the header itself, and the application's state.

use std::fmt;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::codec::ChangedValue;
use super::requests::Requests;
use super::responses::Responses;
use super::sessions::Sessions;
use crate::RequestId;
use crate::consensus::Log;
use crate::encoding::{decode, encode};
use crate::entry::{LogEntry, Payload, Terms};
use crate::id::{Index, LogId, SnapshotId};
use crate::membership::Membership;
use crate::storage::{Files, SnapshotStore};
use crate::timestamp::Timestamp;

/// A captured state that can be written to a file. [`snapshot`](crate::State::snapshot) returns it.
pub struct Snapshot {
    write: Box<WriteState>,
    check: Option<Box<CheckState>>,
}

type WriteState = dyn FnOnce(&mut dyn Write) -> io::Result<Option<ChangedValue>> + Send;
type CheckState = dyn FnOnce(&mut dyn Read) -> io::Result<()> + Send;

impl Snapshot {
    /// Creates a snapshot from a closure that writes the state. The closure runs later, on another
    /// thread, and gets a buffered writer.
    ///
    /// If any write fails, the server discards the snapshot, even if the closure returns `Ok`.
    pub fn new(write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) -> Self {
        Self::encoded(move |file| write(file).map(|()| None))
    }

    /// Adds a check that the server runs on the written snapshot file, before it deletes the log
    /// entries that the snapshot covers. The closure gets a buffered reader.
    ///
    /// The check should reject each file that [`restore`](crate::State::restore) would reject. It
    /// runs after the closure that writes the state has been dropped. A check typically builds a
    /// second copy of the state, so the server watches the free memory while the check runs. If
    /// memory runs low, the server aborts the check by making its reads fail, and keeps the
    /// snapshot [unchecked](crate::ConditionKind::SnapshotUnchecked).
    ///
    /// ```
    /// use raft_replica::Snapshot;
    ///
    /// let text = String::from("the state");
    /// let snapshot = Snapshot::new(move |file| file.write_all(text.as_bytes()))
    ///     .with_check(|file| std::io::read_to_string(file).map(drop));
    /// ```
    #[must_use]
    pub fn with_check(
        mut self,
        check: impl FnOnce(&mut dyn Read) -> io::Result<()> + Send + 'static,
    ) -> Self {
        self.check = Some(Box::new(check));
        self
    }

    /// Works like `new`, except that the closure can also report a value that does not survive
    /// encoding and decoding. For example, `Some(None)` may be decoded as `None`.
    pub(super) fn encoded(
        write: impl FnOnce(&mut dyn Write) -> io::Result<Option<ChangedValue>> + Send + 'static,
    ) -> Self {
        Self { write: Box::new(write), check: None }
    }

    /// Writes the captured state to `file`, and frees the captured state.
    pub(crate) fn write_to(self, file: &mut dyn Write) -> io::Result<WrittenState> {
        let changed = (self.write)(file)?;
        Ok(WrittenState { changed, check: self.check.map(SnapshotCheck) })
    }

    /// Returns a checksum of the bytes that the snapshot would write.
    pub(super) fn checksum(self) -> io::Result<u64> {
        let mut hasher = HashingWriter(Xxh3::new());
        (self.write)(&mut hasher)?;
        Ok(hasher.0.digest())
    }
}

struct HashingWriter(Xxh3);

impl Write for HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The result of writing a [`Snapshot`]. `changed` describes a value that would be decoded as a
/// different value, if the state contains one. `check` is the application's check of the file,
/// which the caller must still run.
pub(crate) struct WrittenState {
    pub changed: Option<ChangedValue>,
    pub check: Option<SnapshotCheck>,
}

/// The application's check that a snapshot file can be restored.
pub(crate) struct SnapshotCheck(Box<CheckState>);

impl SnapshotCheck {
    /// Runs the check on the content of a snapshot. `content` must begin with the header, which
    /// this function skips.
    pub(crate) fn run(self, content: &mut dyn Read) -> io::Result<()> {
        SnapshotHeader::read(content)?;
        catch_panic(|| (self.0)(content))?
    }
}

/// Runs the application's snapshot code, and turns a panic into an error. The server can safely
/// continue after such a panic, because taking a snapshot does not modify the state. Stopping would
/// be worse: all servers run the same code, so one bug would stop all of them at about the same
/// entry.
pub(super) fn catch_panic<R>(run: impl FnOnce() -> R) -> io::Result<R> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied());
        let message = message.unwrap_or("no message");
        io::Error::other(format!("the application has panicked: {message}"))
    })
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").finish_non_exhaustive()
    }
}

/// The replicated data that the library keeps beside the application's state, such as the
/// membership and the sessions. Each snapshot begins with it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    /// The last applied entry.
    pub last: LogId,
    /// The time of that entry.
    pub time: Timestamp,
    pub membership: Arc<Membership>,
    pub sessions: Sessions,
    /// The term of each committed entry. Old log segments may still contain entries that were never
    /// committed, because a later leader replaced them. When the server reads an entry from such a
    /// segment, it uses these terms to check that the entry is the committed one.
    pub terms: Terms,
    pub(super) responses: Responses,
    /// The request table, which remembers request ids in order to detect retried commands. Only the
    /// applier, which runs the state machine, updates this field and `responses`. Tools that apply
    /// entries to a header without running a state machine leave both fields unchanged.
    pub(super) requests: Requests,
}

impl SnapshotHeader {
    /// Advances to the next entry. Returns whether the entry takes effect.
    pub(crate) fn apply(&mut self, entry: &LogEntry) -> bool {
        self.last = entry.id;
        self.time = entry.time;
        entry.add_to(&mut self.terms);
        if let Payload::Membership(membership) = &entry.payload {
            self.membership = Arc::clone(membership);
        }
        self.sessions.apply(&entry.payload)
    }

    /// Converts an index in the Raft log to the `Entry::index` that the application sees. The two
    /// numbers differ if the cluster was restored from a backup.
    pub(crate) fn entry_index(&self, index: Index) -> u64 {
        self.membership.origin.entry_index(index)
    }

    /// Returns the greatest request id that the request table knows of. This takes into account
    /// both the ids that the table has recorded, and the limit up to which it refuses ids as too
    /// old.
    pub(crate) fn greatest_request_id(&self) -> Option<RequestId> {
        self.requests.greatest()
    }

    /// Reads the header at the beginning of a snapshot's content.
    pub(crate) fn read(content: &mut dyn Read) -> io::Result<Self> {
        let mut length = [0; 8];
        content.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        let mut header = Vec::new();
        content.take(length).read_to_end(&mut header)?;
        if (header.len() as u64) < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        decode(&header.into()).map_err(io::Error::other)
    }

    /// Returns whether `beginning`, a prefix of a snapshot's content, is long enough to contain the
    /// whole header.
    pub(crate) fn fits_in(beginning: &[u8]) -> bool {
        let Some((length, rest)) = beginning.split_first_chunk() else { return false };
        rest.len() as u64 >= u64::from_le_bytes(*length)
    }

    /// Returns whether the header's sequence numbers are plausible. A header that was decoded from
    /// a file may contain arbitrary numbers, and a huge one could overflow when further entries are
    /// applied.
    pub(crate) fn is_consistent(&self) -> bool {
        // Each batch takes at least one index, so no sequence number can exceed the last index.
        let max_sequence = self.last.index.0;
        self.sessions.greatest_sequence() <= max_sequence
            && self.responses.is_consistent(max_sequence)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        const PREFIX: usize = size_of::<u64>();
        let mut bytes = vec![0; PREFIX];
        encode(self, &mut bytes);
        let length = (bytes.len() - PREFIX) as u64;
        bytes[..PREFIX].copy_from_slice(&length.to_le_bytes());
        bytes
    }
}

/// A snapshot that is not written yet.
#[derive(Debug)]
pub(crate) struct CapturedSnapshot {
    pub header: SnapshotHeader,
    pub(super) state: Snapshot,
}

impl CapturedSnapshot {
    pub(crate) fn write_to(self, file: &mut dyn Write) -> io::Result<WrittenState> {
        file.write_all(&self.header.encode())?;
        catch_panic(|| self.state.write_to(file))?
    }
}

/// A snapshot that is open for reading. It stays readable even after a newer snapshot has replaced
/// it on the disk.
pub(crate) struct StoredSnapshot {
    pub id: SnapshotId,
    pub header: SnapshotHeader,
    /// The rest of the content, after the header.
    pub state: Box<dyn Read + Send>,
}

impl StoredSnapshot {
    pub(crate) fn open(snapshots: &SnapshotStore<impl Files>, id: SnapshotId) -> io::Result<Self> {
        let mut state = snapshots.open(id)?;
        let header = SnapshotHeader::read(&mut state)?;
        // The engine decides whether to install a snapshot by looking at `id.last`, but after the
        // installation it continues from `header.last`. A faulty sender could supply two different
        // values, so check that they agree.
        if header.last != id.last {
            let message = "the header of the snapshot and its file disagree about the last entry";
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        Ok(Self { id, header, state: Box::new(state) })
    }

    /// Returns an empty log whose next entry will directly follow the snapshot.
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
        let header = SnapshotHeader { last, ..SnapshotHeader::default() };
        Self { id: SnapshotId { last, size: 0 }, header, state: Box::new(state) }
    }
}

#[cfg(test)]
mod tests {
    use raft_cluster::Pid;

    use super::*;
    use crate::id::{MemberId, Term};
    use crate::storage::{self, Owner, SimulatedDisk};

    #[test]
    fn a_snapshot_whose_header_contradicts_its_id_is_refused() {
        let owner = Owner {
            pid: Pid::new(1),
            cluster_name: None,
            new_member: MemberId(1),
            listed_servers: 1,
        };
        let files = SimulatedDisk::new(4_096).start_process();
        let snapshots = storage::open(files, &owner).unwrap().snapshots;
        let mut file = snapshots.create(LogId { term: Term(1), index: Index(9) }).unwrap();
        file.write_all(&SnapshotHeader::default().encode()).unwrap();
        let id = file.finish_with_check(|_, _| Ok(())).unwrap();

        let error = StoredSnapshot::open(&snapshots, id).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
