//! Restores a backup: writes its snapshot and entries unchanged, and then appends one entry that
//! begins a new cluster.
//!
//! A restore may [drop](super::cut) the last entries of the backup. The new cluster then takes its
//! version from the last kept entry, so that the program that ran at that point can run again. The
//! revoked keys, the fencing tokens, the time and the term must never go back, so they continue
//! from the end of the whole backup, including the dropped entries.

use std::io::{Read, Write};

use super::commands::EntryDecoder;
use super::cut::{Cut, Cutter, Extent};
use super::format::Reader;
use super::manifest::Manifest;
use super::{BackupError, BackupInfo};
use crate::entry::{HardState, LogEntry, Payload};
use crate::id::{ClusterId, Index, LogId, Term};
use crate::machine::{RequestLimits, SnapshotHeader};
use crate::membership::{Member, Membership, Origin, Servers, Suffrage, listed_voters};
use crate::secret::Secret;
use crate::storage::{Files, Import, Owner, WriteError};
use crate::timestamp::{MAX_TIME_AHEAD, Timestamp};

/// How many bytes of entries are written at once.
const BATCH_BYTES: usize = 1 << 20;

/// The value at which [`Entry::time`](crate::Entry::time) continues after a
/// [restore](super::RestoreOptions::time).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RestoreTime {
    /// Refuses a backup that is more than a minute in the future. Otherwise acts as
    /// [`Keep`](Self::Keep) does.
    #[default]
    Check,
    /// Continues at the wall clock. Choose this if the clocks of the old cluster were ahead.
    ///
    /// The time of the log jumps backwards once. The times that are stored in your state do not
    /// change, so existing leases last longer by the size of the jump. The cluster also forgets the
    /// [request ids](crate::Replica::propose_once) whose timestamps are then in the future. If a
    /// client retries with such an id after the time has caught up with it, the command is applied
    /// a second time.
    Reset,
    /// Continues at the time of the backup, or at the wall clock if that is later, so that the time
    /// never goes back.
    Keep,
}

/// The parameters of the new cluster that a restore creates.
#[derive(Debug)]
pub(crate) struct NewCluster {
    pub id: ClusterId,
    /// The new cluster's secret, from which it derives `Entry::seed`. The restored entries still
    /// use the old secret, which is stored in the old cluster's membership, so replaying them gives
    /// the same seeds as before.
    pub secret: Secret,
    /// The restored server, which is initially the only member of the cluster.
    pub first: Owner,
    pub target: Servers,
    pub wall_clock: Timestamp,
    pub time: RestoreTime,
    pub extent: Extent,
    pub request_limits: RequestLimits,
}

/// A restore whose files are completely written. The directory still counts as empty until `commit`
/// is called.
#[derive(Debug)]
pub(crate) struct Prepared<F: Files> {
    import: Import<F>,
    pub info: BackupInfo,
    pub commands: Commands,
}

/// What a restore does with the commands after the backup's snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Commands {
    /// Whether the new cluster applies any of them again.
    pub are_replayed: bool,
    /// How many applied commands `Extent::Before` drops. This is 0 for the other extents.
    pub dropped: u64,
}

impl<F: Files> Prepared<F> {
    pub(crate) fn commit(self) -> Result<BackupInfo, BackupError> {
        self.import.commit().map_err(BackupError::Directory)?;
        Ok(self.info)
    }
}

impl NewCluster {
    pub(crate) fn prepare<F: Files>(
        &self,
        mut backup: Reader<impl Read>,
        directory: F,
    ) -> Result<Prepared<F>, BackupError> {
        self.check(backup.manifest())?;
        let mut import = Import::begin(directory, &self.first)?;
        match self.extent {
            Extent::Everything | Extent::Before(_) => copy_snapshot(&mut backup, &mut import)?,
            Extent::NoState => backup.skip_snapshot()?,
        }
        let commands = self.write_log(&mut backup, &mut import)?;
        // Until a server starts here, a backup of this directory must name the same program.
        let recorded = import.snapshots.files().set_program(backup.manifest().program, Index::ZERO);
        recorded.map_err(BackupError::Directory)?;
        let info = backup.finish()?;
        Ok(Prepared { import, info, commands })
    }

    fn check(&self, old: &Manifest) -> Result<(), BackupError> {
        if !listed_voters(&self.target).any(|pid| pid == self.first.pid) {
            return Err(BackupError::NotAVoter(self.first.pid));
        }
        for (pid, address) in &self.target {
            if !address.keys.is_disjoint(&old.membership.revoked) {
                return Err(BackupError::KeyRevoked(*pid));
            }
        }
        let ahead = old.time.ahead_of(self.wall_clock);
        if self.time == RestoreTime::Check && ahead > MAX_TIME_AHEAD {
            return Err(BackupError::InTheFuture(ahead));
        }
        Ok(())
    }

    /// Writes the kept entries of the backup to the log, followed by the first entry of the new
    /// cluster.
    fn write_log(
        &self,
        backup: &mut Reader<impl Read>,
        import: &mut Import<impl Files>,
    ) -> Result<Commands, BackupError> {
        let mut counter = match self.extent {
            Extent::Before(index) => {
                Some((EntryDecoder::new(backup.state(), self.request_limits), index))
            }
            Extent::Everything | Extent::NoState => None,
        };
        let mut commands = Commands::default();
        let old = backup.manifest();
        let term = Term(old.last.term.0.saturating_add(1));
        let time = match self.time {
            RestoreTime::Check | RestoreTime::Keep => self.wall_clock.max(old.time),
            RestoreTime::Reset => self.wall_clock,
        };
        let state = HardState { term, vote: Some(self.first.new_member) };
        let mut write = |batch: &[LogEntry]| match import.wal.write(self.id, state, batch) {
            Err(WriteError::Retry(error) | WriteError::Failed(error)) => {
                Err(BackupError::Directory(error))
            }
            Ok(()) => Ok(()),
        };
        let mut cutter = Cutter::new(self.extent, backup.state(), time);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(next) = backup.next_entry()? {
            if let Some((decoder, first_dropped)) = &mut counter {
                commands.dropped += decoder.count_applied(&next, *first_dropped);
            }
            let Some(entry) = cutter.keep(next) else { continue };
            commands.are_replayed |= matches!(entry.payload, Payload::Command(_));
            bytes += entry.size();
            batch.push(entry);
            if bytes >= BATCH_BYTES {
                write(&batch)?;
                batch = Vec::new();
                bytes = 0;
            }
        }
        let cut = cutter.finish()?;
        let membership = self.first_membership(backup.state(), cut);
        let id = LogId { term, index: membership.origin.index };
        batch.push(LogEntry { id, time, payload: Payload::Membership(membership.into()) });
        write(&batch)?;
        Ok(commands)
    }

    /// Builds the first membership of the new cluster. `end` must be the state after the last entry
    /// of the backup, even if the restore drops that entry.
    fn first_membership(&self, end: &SnapshotHeader, cut: Cut) -> Membership {
        let first = Member { pid: self.first.pid, suffrage: Suffrage::Voter };
        let mut membership = Membership {
            cluster: self.id,
            secret: self.secret,
            first_program_version: cut.version,
            members: [(self.first.new_member, first)].into(),
            target: self.target.clone(),
            revoked: end.membership.revoked.clone(),
            origin: self.origin(end, cut),
            ..Membership::default()
        };
        membership.awaits_voters = membership.lacks_listed_majority();
        membership
    }

    /// Chooses the `Entry::index` at which the new cluster starts: the current time in nanoseconds
    /// since 1970, or the index after the end of the backup if that is greater.
    ///
    /// No cluster appends an entry every nanosecond, so the result is above every index that an
    /// earlier cluster has reached. This uses the wall clock rather than the time of the log. The
    /// log's time may be ahead of the clock, and every restore of the same backup would then start
    /// at the same index.
    fn origin(&self, end: &SnapshotHeader, cut: Cut) -> Origin {
        let nanoseconds = self.wall_clock.0.saturating_mul(1_000).min(Origin::MAX_OFFSET);
        let first_entry_index = nanoseconds.max(end.entry_index(end.last.index.next()));
        let index = cut.last_kept.next();
        Origin { index, offset: first_entry_index - index.0, request_floor: cut.request_floor }
    }
}

fn copy_snapshot(
    backup: &mut Reader<impl Read>,
    import: &mut Import<impl Files>,
) -> Result<(), BackupError> {
    let Some(last) = backup.manifest().snapshot else { return Ok(()) };
    let mut file = import.snapshots.create(last).map_err(BackupError::Directory)?;
    while let Some(block) = backup.next_block()? {
        file.write_all(&block).map_err(BackupError::Directory)?;
    }
    file.finish().map_err(BackupError::Directory)?;
    import.wal.compact(last);
    Ok(())
}
