//! Restores a backup: its snapshot and entries as they were, and then one entry that begins a new cluster.

use std::io::{Read, Write};

use super::format::{Manifest, Reader};
use super::{BackupError, BackupInfo};
use crate::entry::{HardState, LogEntry, Payload, Timestamp};
use crate::id::{ClusterId, LogId};
use crate::membership::{Member, Membership, Origin, Servers, Suffrage, listed_voters};
use crate::storage::{Files, Import, Owner, WriteError};

/// How many bytes of entries are written at once.
const BATCH_BYTES: usize = 1 << 20;

/// The cluster that continues from a backup.
#[derive(Debug)]
pub(crate) struct NewCluster {
    pub id: ClusterId,
    /// Its only member at first.
    pub first: Owner,
    pub target: Servers,
    pub wall_clock: Timestamp,
}

impl NewCluster {
    pub(crate) fn restore(
        &self,
        mut backup: Reader<impl Read>,
        directory: impl Files,
    ) -> Result<BackupInfo, BackupError> {
        self.check(&backup.manifest().membership)?;
        let mut import = Import::begin(directory, &self.first)?;
        copy_snapshot(&mut backup, &mut import)?;
        self.write_log(&mut backup, &mut import)?;
        let info = backup.finish()?;
        import.commit().map_err(BackupError::Directory)?;
        Ok(info)
    }

    fn check(&self, old: &Membership) -> Result<(), BackupError> {
        if !listed_voters(&self.target).any(|pid| pid == self.first.pid) {
            return Err(BackupError::NotAVoter(self.first.pid));
        }
        match self.target.iter().find(|(_, address)| !address.keys.is_disjoint(&old.revoked)) {
            Some((pid, _)) => Err(BackupError::KeyRevoked(*pid)),
            None => Ok(()),
        }
    }

    fn write_log(
        &self,
        backup: &mut Reader<impl Read>,
        import: &mut Import<impl Files>,
    ) -> Result<(), BackupError> {
        let first = self.first_entry(backup.manifest());
        let state = HardState { term: first.id.term, vote: Some(self.first.new_member) };
        let mut write = |batch: &[LogEntry]| match import.wal.write(self.id, state, batch) {
            Err(WriteError::Retry(error) | WriteError::Failed(error)) => {
                Err(BackupError::Directory(error))
            }
            Ok(()) => Ok(()),
        };
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = backup.next_entry()? {
            bytes += entry.size();
            batch.push(entry);
            if bytes >= BATCH_BYTES {
                write(&batch)?;
                (batch, bytes) = (Vec::new(), 0);
            }
        }
        batch.push(first);
        write(&batch)
    }

    fn first_entry(&self, old: &Manifest) -> LogEntry {
        let id = LogId {
            term: old.last.term.saturating_add(1),
            index: old.last.index.saturating_add(1),
        };
        let time = self.wall_clock.max(old.time);
        // No cluster appends an entry per nanosecond. So this is above every index that an earlier one has reached.
        let nanoseconds = time.0.saturating_mul(1_000).min(u64::MAX / 2);
        let offset = nanoseconds.saturating_sub(id.index).max(old.membership.origin.offset);
        let first = Member { pid: self.first.pid, suffrage: Suffrage::Voter };
        let mut membership = Membership {
            cluster: self.id,
            first_program_version: old.version,
            members: [(self.first.new_member, first)].into(),
            target: self.target.clone(),
            revoked: old.membership.revoked.clone(),
            origin: Origin { index: id.index, offset },
            ..Membership::default()
        };
        membership.awaits_voters = membership.lacks_listed_majority();
        LogEntry { id, time, payload: Payload::Membership(membership.into()) }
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
