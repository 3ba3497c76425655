//! Collects the content of a backup, from a running or a stopped server.

use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;

use raft_cluster::Pid;

use super::base::{self, ServerLog};
use super::format::{self, Entries};
use super::manifest::Manifest;
use super::{BackupError, BackupInfo};
use crate::consensus::Raft;
use crate::entry::LogEntry;
use crate::id::{Index, MemberId};
use crate::machine::{SnapshotHeader, StoredSnapshot};
use crate::storage::{
    self, Files, History, Inspection, ProgramRecord, Recovered, SnapshotStore, Standing,
};

/// Consecutive committed entries that were copied from the log of a running server. The copy is
/// cheap, because the entries share their command bytes with the log.
#[derive(Debug)]
pub(crate) struct LogExcerpt {
    member: MemberId,
    /// The server has a snapshot on disk that includes at least the entries up to this index.
    snapshot: Index,
    entries: Vec<LogEntry>,
    is_last: bool,
}

impl LogExcerpt {
    /// Copies up to `limit` committed entries, starting after the greater of the indexes `snapshot`
    /// and `after`.
    pub(crate) fn new(raft: &Raft, snapshot: Index, after: Index, limit: usize) -> Self {
        let entries = raft.log().entries_from(snapshot.max(after) + 1).take(limit);
        let committed = entries.take_while(|entry| entry.id.index <= raft.commit());
        let entries: Vec<LogEntry> = committed.cloned().collect();
        Self { member: raft.id(), snapshot, is_last: entries.len() < limit, entries }
    }
}

/// The content of a backup: an open snapshot, and the entries after it.
///
/// This value does not keep the data directory locked.
#[derive(Debug)]
pub(crate) struct Source {
    pid: Option<Pid>,
    member: MemberId,
    snapshot: Option<StoredSnapshot>,
    entries: Box<dyn Entries>,
    /// The library's state after the last entry.
    end: SnapshotHeader,
    corruption: Option<String>,
    standing: Standing,
    program: Option<ProgramRecord>,
}

impl Source {
    /// Collects the committed data of a running server. The closure `excerpt` must fetch the
    /// entries after the given index from the server, or return `None` if the server has stopped.
    ///
    /// The snapshot is opened after the entries have been fetched. If the server compacts its log
    /// between two fetches, the snapshot therefore covers the entries that were missed.
    pub(crate) fn running(
        pid: Pid,
        snapshots: &SnapshotStore<impl Files>,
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
        let entries = entries.into_iter().map(Ok);
        let end = replay(snapshot.as_ref(), entries.clone())?;
        Ok(Self {
            pid: Some(pid),
            member,
            snapshot,
            entries: Box::new(entries),
            end,
            corruption: None,
            standing: Standing::Current,
            program: snapshots.files().program(),
        })
    }

    /// Collects all readable data in the directory of a stopped server.
    pub(crate) fn stopped(directory: impl Files) -> Result<Self, BackupError> {
        let Inspection { pid, recovered, replaced, standing, read_error, snapshots } =
            storage::inspect(directory)?;
        let Recovered { member, snapshot, entries, corruption, .. } = recovered;
        let snapshot = snapshot.map(|id| StoredSnapshot::open(&snapshots, id));
        let snapshot = snapshot.transpose().map_err(BackupError::Directory)?;
        let entries = replaced.chain(entries.into_iter().map(Ok));
        let end = replay(snapshot.as_ref(), entries.clone())?;
        let corruption = match (corruption, read_error) {
            (Some(corruption), Some(error)) => {
                Some(format!("{corruption}; the disk reports {error}"))
            }
            (Some(corruption), None) => Some(corruption.to_string()),
            (None, Some(error)) => Some(format!("the disk reports {error}")),
            (None, None) => None,
        };
        let program = snapshots.files().program();
        let entries = Box::new(entries);
        Ok(Self { pid, member, snapshot, entries, end, corruption, standing, program })
    }

    /// Fails if the data belongs to a server that is no longer a member. Such data may be stale,
    /// because the cluster may have continued without that server.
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

    /// Fails if there is neither a snapshot nor an entry, because restoring such a backup would
    /// give an empty state.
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
            return format::write(manifest, None::<io::Empty>, self.entries, to);
        };
        let content = io::Cursor::new(header.encode()).chain(state);
        format::write(manifest, Some(content), self.entries, to)
    }

    /// Writes a backup that [continues](base) the earlier backup `base`. `directory` must be the
    /// data directory from which this source was collected.
    pub(crate) fn write_with_base(
        self,
        base: impl Read,
        directory: impl Files,
        to: impl Write,
    ) -> Result<BackupInfo, BackupError> {
        let manifest = self.manifest();
        // Keep only the terms, and close the server's snapshot, because the backup uses the base's
        // snapshot instead.
        let compacted = self.snapshot.map(|snapshot| snapshot.header.terms).unwrap_or_default();
        let history = History::of_member(directory, self.member);
        let log = ServerLog::new(history, compacted, self.entries, self.end);
        base::write(base, manifest, self.program, log, to)
    }

    fn manifest(&self) -> Manifest {
        let end = &self.end;
        Manifest {
            pid: self.pid,
            member: self.member,
            snapshot: self.snapshot.as_ref().map(|snapshot| snapshot.id.last),
            last: end.last,
            time: end.time,
            membership: Arc::clone(&end.membership),
            version: end.sessions.version(),
            corruption: self.corruption.clone(),
            program: self.program.map(|program| program.hash),
        }
    }
}

/// Replays `entries` on top of the snapshot's header. Returns the library's state after the last
/// of them.
fn replay(
    snapshot: Option<&StoredSnapshot>,
    entries: impl Entries,
) -> Result<SnapshotHeader, BackupError> {
    let mut state =
        snapshot.map_or_else(SnapshotHeader::default, |snapshot| snapshot.header.clone());
    for entry in entries {
        state.apply(&entry.map_err(BackupError::Directory)?);
    }
    Ok(state)
}

fn open_latest(snapshots: &SnapshotStore<impl Files>) -> io::Result<Option<StoredSnapshot>> {
    let open = || snapshots.latest()?.map(|id| StoredSnapshot::open(snapshots, id)).transpose();
    match open() {
        // A newer snapshot replaced the file between looking it up and opening it. Try once more.
        Err(error) if error.kind() == ErrorKind::NotFound => open(),
        result => result,
    }
}
