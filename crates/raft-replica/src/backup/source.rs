//! Collects the content of a backup, from a running or a stopped server.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use raft_cluster::Pid;

use super::base::{self, ServerLog};
use super::format::{self, Entries};
use super::manifest::Manifest;
use super::{BackupError, BackupInfo};
use crate::consensus::Raft;
use crate::data_directory;
use crate::entry::LogEntry;
use crate::id::{Index, MachineKind, MemberId};
use crate::machine::{SnapshotHeader, StoredSnapshot};
use crate::storage::{Files, History, Inspection, Recovered, SharedStore, Standing};

/// Consecutive committed entries of a running server. They share their commands with its log.
#[derive(Debug)]
pub(crate) struct LogExcerpt {
    member: MemberId,
    /// The disk stores a snapshot that reaches at least this index.
    snapshot: Index,
    entries: Vec<LogEntry>,
    is_last: bool,
}

impl LogExcerpt {
    /// Returns up to `limit` entries that follow both the snapshot and an index.
    pub(crate) fn new(raft: &Raft, snapshot: Index, after: Index, limit: usize) -> Self {
        let entries = raft.log().entries_from(snapshot.max(after) + 1).take(limit);
        let committed = entries.take_while(|entry| entry.id.index <= raft.commit());
        let entries: Vec<LogEntry> = committed.cloned().collect();
        Self { member: raft.id(), snapshot, is_last: entries.len() < limit, entries }
    }
}

/// An open snapshot, and the entries after it. It does not keep its directory locked.
///
/// A checkpoint is readable only while its server runs, or while the caller holds the lock.
#[derive(Debug)]
pub(crate) struct Source {
    pid: Option<Pid>,
    member: MemberId,
    machine: MachineKind,
    snapshot: Option<StoredSnapshot>,
    entries: Box<dyn Entries>,
    /// The library's state after the last entry.
    end: SnapshotHeader,
    corruption: Option<String>,
    standing: Standing,
}

impl Source {
    /// Collects the committed data of a running server. `excerpt` asks it for the entries after an index.
    ///
    /// The snapshot is opened last, so that it includes any entries that the server compacts in the
    /// meantime.
    pub(crate) fn running(
        pid: Pid,
        snapshots: &SharedStore<impl Files>,
        mut excerpt: impl FnMut(Index) -> Option<LogExcerpt>,
    ) -> Result<Self, BackupError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let (member, compacted) = loop {
            let after = entries.last().map_or(Index::ZERO, |last| last.id.index);
            let next = excerpt(after).ok_or(BackupError::Stopped)?;
            entries.extend(next.entries);
            if next.is_last {
                break (next.member, next.snapshot);
            }
        };
        let snapshot = open_latest(snapshots).map_err(BackupError::Directory)?;
        let start = snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.id.last.index);
        if start < compacted {
            let text = "its snapshot is missing; take a new one, and try again";
            return Err(BackupError::Directory(io::Error::new(ErrorKind::NotFound, text)));
        }
        entries.retain(|entry| entry.id.index > start);
        let (entries, end) = replay(snapshot.as_ref(), entries.into_iter().map(Ok))?;
        Ok(Self {
            pid: Some(pid),
            machine: snapshots.machine(),
            member,
            snapshot,
            entries,
            end,
            corruption: None,
            standing: Standing::Current,
        })
    }

    /// Collects all that is readable in a directory.
    pub(crate) fn stopped(directory: impl Files) -> Result<Self, BackupError> {
        let Inspection { pid, recovered, replaced, standing, read_error, machine, snapshots } =
            data_directory::inspect(directory)?;
        let Recovered { member, snapshot, entries, corruption, .. } = recovered;
        let snapshot = snapshot.map(|id| StoredSnapshot::open(&snapshots, id));
        let snapshot = snapshot.transpose().map_err(BackupError::Directory)?;
        let entries = replaced.chain(entries.into_iter().map(Ok));
        let (entries, end) = replay(snapshot.as_ref(), entries)?;
        let corruption = match (corruption, read_error) {
            (Some(corruption), Some(error)) => {
                Some(format!("{corruption}; the disk reports {error}"))
            }
            (Some(corruption), None) => Some(corruption.to_string()),
            (None, Some(error)) => Some(format!("the disk reports {error}")),
            (None, None) => None,
        };
        Ok(Self { pid, member, machine, snapshot, entries, end, corruption, standing })
    }

    /// Refuses the data of a member that left its cluster, which may have gone on without it.
    pub(crate) fn require_member(self) -> Result<Self, BackupError> {
        let is_listed = self.end.membership.members.contains_key(&self.member);
        let reason = match self.standing {
            Standing::Current if is_listed => return Ok(self),
            Standing::Current => "its last entry does not list the server as a member",
            Standing::Retired => "the cluster has removed the member that wrote it",
            Standing::Former => "it comes from a former member of this data directory",
        };
        Err(BackupError::Stale(reason.to_owned()))
    }

    /// Refuses a backup that would restore an empty state.
    pub(crate) fn require_data(self) -> Result<Self, BackupError> {
        if self.snapshot.is_some() || self.end.last.index > Index::ZERO {
            return Ok(self);
        }
        let reason =
            self.corruption.unwrap_or_else(|| "the server has not joined a cluster".into());
        Err(BackupError::NoData(reason))
    }

    pub(crate) fn write(self, to: impl Write) -> Result<BackupInfo, BackupError> {
        let manifest = self.manifest();
        let Some(StoredSnapshot { header, state, .. }) = self.snapshot else {
            return format::write(manifest, None::<io::Empty>, None, self.entries, to);
        };
        let content = io::Cursor::new(header.encode()).chain(state.bytes);
        format::write(manifest, Some(content), state.pieces.as_deref(), self.entries, to)
    }

    /// Writes a backup that [continues](base) an earlier one. `directory` is the one that this source was collected from.
    pub(crate) fn write_with_base(
        self,
        base: impl Read,
        directory: impl Files,
        to: impl Write,
    ) -> Result<BackupInfo, BackupError> {
        let manifest = self.manifest();
        // This closes the server's snapshot. An open checkpoint would take space for as long as the backup lasts.
        let compacted = self.snapshot.map(|snapshot| snapshot.header.terms).unwrap_or_default();
        let history = History::of_member(directory, self.member);
        let log = ServerLog::new(history, compacted, self.entries, self.end);
        base::write(base, manifest, log, to)
    }

    fn manifest(&self) -> Manifest {
        let snapshot = self.snapshot.as_ref();
        let end = &self.end;
        let checkpoint = snapshot.filter(|snapshot| snapshot.id.is_checkpoint());
        Manifest {
            pid: self.pid,
            member: self.member,
            snapshot: snapshot.map(|snapshot| snapshot.id.last),
            snapshot_index: snapshot.map_or(Index::ZERO, |snapshot| snapshot.header.last_applied()),
            machine: self.machine,
            database_bytes: checkpoint.map_or(0, |checkpoint| checkpoint.id.size),
            last: end.last,
            time: end.time,
            membership: Arc::clone(&end.membership),
            version: end.sessions.version(),
            corruption: self.corruption.clone(),
        }
    }
}

/// Returns the entries that follow a snapshot in its backup, and the library's state after the last one.
fn replay(
    snapshot: Option<&StoredSnapshot>,
    entries: impl Entries + Clone + 'static,
) -> Result<(Box<dyn Entries>, SnapshotHeader), BackupError> {
    let mut state =
        snapshot.map_or_else(SnapshotHeader::default, |snapshot| snapshot.header.clone());
    if let Some(batch) = state.unfinished_entry().cloned() {
        let first = entries.clone().next().transpose().map_err(BackupError::Directory)?;
        // The batch is committed. A log without it ends before it, or contains only uncommitted entries from there on.
        // The term identifies it. Its last index does not, because the checkpoint includes only its beginning.
        if first.is_none_or(|first| first.id.term != batch.id.term) {
            state.apply(&batch);
            return Ok((Box::new([Ok(batch)].into_iter()), state));
        }
    }
    for entry in entries.clone() {
        state.apply(&entry.map_err(BackupError::Directory)?);
    }
    Ok((Box::new(entries), state))
}

fn open_latest(snapshots: &SharedStore<impl Files>) -> io::Result<Option<StoredSnapshot>> {
    let open = || snapshots.latest()?.map(|id| StoredSnapshot::open(snapshots, id)).transpose();
    match open() {
        // A newer snapshot just replaced the file.
        Err(error) if error.kind() == ErrorKind::NotFound => open(),
        result => result,
    }
}
