//! Writes a backup that extends an earlier backup, the *base*, with the newer entries of a server.
//!
//! The result consists of the base's snapshot, the base's entries up to an index called the
//! *joint*, and the server's entries after the joint. If the server's own snapshot already covers
//! some of those entries, the server reads them from its *history*, the old log segments that it
//! keeps on disk. The rest comes from its current log.
//!
//! # Invariant
//!
//! **The result contains exactly the server's log, from the base's snapshot on.** It is thus an
//! ordinary backup of this server, but with an older snapshot. If the server is running, all
//! entries in the result are committed.
//!
//! 1. *Up to the joint.* Both logs belong to the same cluster, and both have an entry that ends at
//!    the joint, with the same term. By Log Matching (Ongaro's thesis, §3.5), the logs are
//!    identical up to there. If the base was taken from a stopped server, it may continue with
//!    entries that were never committed. Their terms differ from the terms in the server's log, so
//!    they are dropped.
//! 2. *After the joint.* The history may also contain uncommitted entries that a later leader
//!    replaced. [`History`] skips them: it returns an entry only if its term is the one that the
//!    server's snapshot records for that index.
//!
//! The server's log must be at least as up-to-date as the base (§3.6.1). Otherwise step 1 could
//! drop committed entries.
//!
//! As a check, the result is replayed while it is written. Its entries must be consecutive, and
//! replaying them must produce the same membership and the same sessions as the server has. The
//! sessions count the batches that each process has proposed, so they reveal a missing or extra
//! batch.

use std::collections::VecDeque;
use std::io::{Read, Write};

use super::format::{Entries, Reader, Writer};
use super::manifest::Manifest;
use super::validator::Validator;
use super::{BackupError, BackupInfo};
use crate::entry::{LogEntry, Terms};
use crate::id::{Index, LogId};
use crate::machine::SnapshotHeader;
use crate::storage::{Files, History, ProgramRecord};

/// How many bytes of entries are read from old log segments at a time. A read may exceed this by
/// one batch.
const HISTORY_BYTES: usize = 4 << 20;

/// Writes a backup that consists of the snapshot and entries of `base`, followed by the later
/// entries of `log`. `own` is the manifest that a backup of this server would have without a base.
pub(super) fn write(
    base: impl Read,
    own: Manifest,
    program: Option<ProgramRecord>,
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
    // The result names the server's program only if that has also applied the commands of the base,
    // and no other release has run since then.
    let program = program.filter(|program| program.since <= earlier.last.index);
    let program = program.map(|program| program.hash).filter(|&hash| earlier.program == Some(hash));
    let manifest = Manifest { snapshot: earlier.snapshot, program, ..own };
    let mut writer = Writer::new(manifest, to)?;
    writer.copy_snapshot(&mut base)?;

    // The server's log must agree with everything that the base's snapshot includes, because those
    // commands are committed and cannot be dropped.
    let snapshot = base.state();
    if log.contradicts(snapshot.last) {
        return Err(BackupError::BehindBase);
    }
    let mut output = Output { writer, replay: Validator::after(snapshot.clone()) };
    copy_up_to_joint(base, &log, &mut output)?;
    copy_after_joint(&mut log, &mut output)?;
    output.finish(&log.end)
}

fn copy_up_to_joint(
    mut base: Reader<impl Read>,
    log: &ServerLog<impl Files>,
    output: &mut Output<impl Write>,
) -> Result<(), BackupError> {
    while let Some(next) = base.next_entry().map_err(BackupError::in_base)? {
        if log.contradicts(next.entry.id) {
            break;
        }
        output.append(next.entry)?;
    }
    base.finish().map_err(BackupError::in_base)?;

    // The server must know the last copied entry, with the same term. It may have forgotten the
    // terms of earlier entries, but by Log Matching, agreement on this entry implies agreement on
    // all earlier ones.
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

/// All entries that a server can still provide, from its old log segments and from its current log.
pub(super) struct ServerLog<F: Files> {
    history: History<F>,
    /// The terms of the entries that the server's snapshot includes.
    compacted: Terms,
    /// The entries that follow the server's snapshot.
    recent: Box<dyn Entries>,
    /// The library's state after the last entry.
    end: SnapshotHeader,
    /// Entries that were read from `history` or `recent`, and that `entry_after` has not discarded
    /// yet.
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

    /// Returns whether the entry `id` is known not to be in this log, either because the log ends
    /// before its index, or because the log has a different term at that index.
    fn contradicts(&self, id: LogId) -> bool {
        let own = self.end.terms.id(id.index);
        id.index > self.end.last.index || own.is_some_and(|own| own != id)
    }

    /// Returns the entry that begins right after `index`, or `None` if no such entry is available.
    /// Entries that end at or before `index` are discarded, so later calls must not pass a smaller
    /// index.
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

    /// Builds the error for a base that is too old. The error names the oldest index from which
    /// this log can continue.
    fn gap(&self) -> BackupError {
        match self.history.start(&self.compacted) {
            Ok(start) => BackupError::Gap { oldest: start.max(self.end.terms.first()).position() },
            Err(error) => BackupError::Directory(error),
        }
    }
}

/// Writes entries to the new backup, and validates each one by replaying it.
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

    /// Completes the backup. Fails unless replaying its entries has produced the server's own
    /// state, `expected`.
    fn finish(self, expected: &SnapshotHeader) -> Result<BackupInfo, BackupError> {
        self.replay.check_end(self.writer.manifest())?;
        if self.replay.state().sessions != expected.sessions {
            let cause = BackupError::Invalid("its commands are not those of this server");
            return Err(cause.in_base());
        }
        self.writer.finish()
    }
}
