//! Continues an earlier backup, the *base*, with the entries of a server.
//!
//! The result has the base's snapshot, the base's entries up to a *joint*, and the server's entries after the joint. The
//! server reads those from its history as far as its own snapshot reaches, and from its log after that.
//!
//! # Invariant
//!
//! **The result contains exactly the server's log, from the base's snapshot on.** It is thus an ordinary backup of this
//! server with an older snapshot. If the server runs, all its entries are committed.
//!
//! 1. *Up to the joint.* Both logs belong to one cluster, and both have an entry that ends at the joint, in the same term.
//!    By Log Matching (Ongaro's thesis, §3.5), they are then identical up to there. The base of a stopped server may
//!    continue with entries that were never committed. These have another term than the server's, so they are dropped.
//! 2. *At the joint.* A term alone does not prove that the entry ends there. A checkpoint or a restore can leave only the
//!    beginning of a batch, which has the right term. Such a batch is the last entry of its backup, or else precedes a
//!    restore that both logs share. The last entry of the base therefore stays only if the server's next entry begins
//!    where it ends.
//! 3. *After the joint.* The history also holds overwritten entries, but [`History`] returns only those whose term is the
//!    one that the server's snapshot records for their index.
//!
//! The server's log must be at least as up-to-date as the base (§3.6.1), or step 1 could drop committed entries.
//!
//! As a check, the result is replayed while it is written. Its entries must be consecutive, and must lead to the server's
//! own members and sessions, which count the batches of each process.

use std::collections::VecDeque;
use std::io::{Read, Write};

use super::format::{Entries, Reader, Writer};
use super::manifest::Manifest;
use super::validator::Validator;
use super::{BackupError, BackupInfo};
use crate::entry::{LogEntry, Terms};
use crate::id::{Index, LogId};
use crate::machine::SnapshotHeader;
use crate::storage::{Files, History};

/// How many bytes of the history are in memory at a time, beside one batch.
const HISTORY_BYTES: usize = 4 << 20;

/// Writes a backup that begins like `base`. `own` is the manifest of a backup of the server alone.
pub(super) fn write(
    base: impl Read,
    own: Manifest,
    mut log: ServerLog<impl Files>,
    to: impl Write,
) -> Result<BackupInfo, BackupError> {
    let mut base = Reader::new(base).map_err(BackupError::in_base)?;
    let earlier = base.manifest().clone();
    if earlier.membership.cluster != own.membership.cluster {
        return Err(BackupError::OtherCluster);
    }
    if earlier.last > own.last {
        return Err(BackupError::BehindBase);
    }
    let manifest = Manifest {
        machine: earlier.machine,
        snapshot: earlier.snapshot,
        snapshot_index: earlier.snapshot_index,
        database_bytes: earlier.database_bytes,
        ..own
    };
    let mut writer = Writer::new(manifest, to)?;
    writer.copy_snapshot(&mut base)?;

    // The entries of a snapshot are committed and cannot be dropped. That includes the beginning of a batch.
    let snapshot = base.state();
    let last_applied = snapshot.unfinished_entry().map_or(snapshot.last, |batch| batch.id);
    if log.contradicts(last_applied) {
        return Err(BackupError::BehindBase);
    }
    let mut output = Output { writer, replay: Validator::after(snapshot.clone()) };
    copy_up_to_joint(base, &mut log, &mut output)?;
    copy_after_joint(&mut log, &mut output)?;
    output.finish(&log.end)
}

fn copy_up_to_joint(
    mut base: Reader<impl Read>,
    log: &mut ServerLog<impl Files>,
    output: &mut Output<impl Write>,
) -> Result<(), BackupError> {
    while let Some(next) = base.next_entry().map_err(BackupError::in_base)? {
        let id = next.entry.id;
        if log.contradicts(id) {
            break;
        }
        let may_be_shortened = id == base.manifest().last;
        if may_be_shortened && !log.can_continue_after(id.index)? {
            break;
        }
        output.append(next.entry)?;
    }
    base.finish().map_err(BackupError::in_base)?;

    // The server may have forgotten the terms of the earlier entries. The joint vouches for them.
    if !log.end.terms.contains(output.last()) {
        return Err(log.gap());
    }
    Ok(())
}

fn copy_after_joint(
    log: &mut ServerLog<impl Files>,
    output: &mut Output<impl Write>,
) -> Result<(), BackupError> {
    while output.last() != log.end.last {
        let Some(next) = log.entry_after(output.last().index)? else { return Err(log.gap()) };
        output.append(next)?;
    }
    Ok(())
}

/// All entries that a server can still provide.
pub(super) struct ServerLog<F: Files> {
    history: History<F>,
    /// The ids that the server's snapshot includes.
    compacted: Terms,
    /// The entries after that snapshot.
    recent: Box<dyn Entries>,
    /// The library's state after the last entry.
    end: SnapshotHeader,
    /// The entries that were read from either place, and may still be needed.
    buffer: VecDeque<LogEntry>,
}

impl<F: Files> ServerLog<F> {
    pub(super) fn new(
        history: History<F>,
        compacted: Terms,
        recent: Box<dyn Entries>,
        end: SnapshotHeader,
    ) -> Self {
        Self { history, compacted, recent, end, buffer: VecDeque::new() }
    }

    /// Returns whether this log ends before an entry, or has another term at its index.
    fn contradicts(&self, id: LogId) -> bool {
        let own = self.end.terms.id(id.index);
        id.index > self.end.last.index || own.is_some_and(|own| own != id)
    }

    /// Returns whether this log ends at an index, or can provide an entry that begins right after it.
    fn can_continue_after(&mut self, index: Index) -> Result<bool, BackupError> {
        Ok(index == self.end.last.index || self.entry_after(index)?.is_some())
    }

    /// Returns the entry that begins right after an index, and discards those that end earlier.
    fn entry_after(&mut self, index: Index) -> Result<Option<LogEntry>, BackupError> {
        loop {
            match self.buffer.front() {
                Some(next) if next.id.index > index => {
                    return Ok((next.previous_index() == index).then(|| next.clone()));
                }
                Some(_) => drop(self.buffer.pop_front()),
                None => {
                    self.buffer = self.read_after(index)?.into();
                    if self.buffer.is_empty() {
                        return Ok(None);
                    }
                }
            }
        }
    }

    fn read_after(&mut self, index: Index) -> Result<Vec<LogEntry>, BackupError> {
        let entries = if index < self.compacted.last() {
            self.history.read(index, &self.compacted, HISTORY_BYTES)
        } else {
            self.recent.by_ref().take(1).collect()
        };
        entries.map_err(BackupError::Directory)
    }

    /// Returns the error that says how far back this log goes.
    fn gap(&self) -> BackupError {
        match self.history.start(&self.compacted) {
            Ok(start) => BackupError::Gap { oldest: start.max(self.end.terms.first()).position() },
            Err(error) => BackupError::Directory(error),
        }
    }
}

/// Writes the entries of the result, and replays them.
struct Output<W: Write> {
    writer: Writer<W>,
    replay: Validator,
}

impl<W: Write> Output<W> {
    fn last(&self) -> LogId {
        self.replay.state().last
    }

    fn append(&mut self, entry: LogEntry) -> Result<(), BackupError> {
        let checked = self.replay.check_entry(entry)?;
        self.writer.write_entry(&checked.entry)
    }

    /// Completes the backup, if its entries lead to the server's own state.
    fn finish(self, expected: &SnapshotHeader) -> Result<BackupInfo, BackupError> {
        self.replay.check_end(self.writer.manifest())?;
        if self.replay.state().sessions != expected.sessions {
            let cause = BackupError::Invalid("its commands are not those of this server");
            return Err(cause.in_base());
        }
        self.writer.finish()
    }
}
