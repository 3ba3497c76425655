//! Takes backups during the faults, and continues the trial in a cluster that is restored from one of them.

use super::safety::Safety;
use super::*;
use crate::backup::{BackupError, BackupInfo, RestoreTime, verify};
use crate::entry::Payload;
use crate::id::{Index, LogId, Term};
use crate::machine::codec::decode_command;
use crate::testing::tests::journal::{Command, Record};

/// Backs up a server, unless a fault prevents that. The backup of a running server must have every answered command.
pub(super) fn take(site: &mut Site, pid: Pid) -> Option<Vec<u8>> {
    use BackupError::{Directory, NoData, Stopped, TimedOut};
    let is_running = site.cluster.process(pid).is_some();
    let seen = site.checks.borrow().history.seen();
    let backup = match site.cluster.backup(pid) {
        Err(Directory(_) | NoData(_) | Stopped | TimedOut) => return None,
        result => result.unwrap(),
    };
    if is_running {
        let journal = journal(site, &backup).expect("a backup has uncommitted entries");
        assert!(journal.len() >= seen, "a backup lacks answered commands");
    }
    Some(backup)
}

/// Chooses a backup whose entries were committed, so that the trial knows its state.
pub(super) fn choose<'a>(
    site: &Site,
    backups: &'a [Vec<u8>],
    random: &mut Rng,
) -> Option<&'a [u8]> {
    random.choice(backups).map(Vec::as_slice).filter(|backup| journal(site, backup).is_some())
}

/// Restores a backup on one of the servers of a cluster that has not run yet. The checks continue from the backup.
pub(super) fn restore(
    old: &Site,
    backup: &[u8],
    mut cluster: Journals,
    record: &Record,
    random: &mut Rng,
) -> Site {
    let first = random.choice(cluster.pids()).unwrap();
    cluster.wipe(first);
    let time = if random.bool() { RestoreTime::Keep } else { RestoreTime::Reset };
    let info = cluster.restore_with(first, backup, time).unwrap();
    trace(&cluster, format_args!("operator: restores {info:?} on {first}"));
    cluster.start(first);
    record.lock().retain(|_, entry| entry.index <= info.index);
    let mut history = std::mem::take(&mut old.checks.borrow_mut().history);
    history.rewind(journal(old, backup).unwrap());
    let site = Site::new(cluster, first);
    site.checks.borrow_mut().history = history;
    site.checks.borrow_mut().safety = Safety::restored(site.cluster.raft(first).unwrap().log());
    site
}

/// Returns the journal that a backup must restore, if its last entry is committed.
fn journal(site: &Site, backup: &[u8]) -> Option<Vec<u64>> {
    let BackupInfo { term, index, .. } = verify(backup).unwrap();
    let checks = site.checks.borrow();
    let mut appended = Vec::new();
    for entry in checks.safety.committed_up_to(LogId { term: Term(term), index: Index(index) })? {
        let Payload::Command(batch) = &entry.payload else { continue };
        for command in batch.body.commands() {
            if let Command::Append(id, _) = decode_command(command).unwrap() {
                appended.push(id);
            }
        }
    }
    Some(checks.history.inherited().iter().copied().chain(appended).collect())
}
