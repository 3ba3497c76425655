//! Keeps earlier backups, and extends them as `raftctl backup --base` does. A server may refuse
//! only for a valid reason.
//!
//! `backups` checks the result like any other backup, and rewinds it.

use std::rc::Rc;

use super::*;
use crate::backup::forgery::entries;
use crate::backup::{BackupError, BackupInfo, Source, verify};
use crate::id::{LogId, Term};
use crate::storage::SimulatedFiles;

pub(super) struct Base {
    bytes: Vec<u8>,
    info: BackupInfo,
}

#[derive(Default)]
pub(super) struct Bases {
    all: Vec<Rc<Base>>,
}

/// What holds when a backup begins.
#[derive(Clone, Copy)]
struct Circumstances {
    is_stopped: bool,
    is_base_committed: bool,
}

impl Bases {
    pub(super) fn add(&mut self, bytes: Vec<u8>) {
        self.all.push(Rc::new(Base::new(bytes)));
    }

    /// Adds the backup that each server would give after a power cut, if it ends with an
    /// uncommitted or a shortened entry. Such an end lasts only for moments, so the operator's
    /// ordinary backups rarely meet one.
    ///
    /// If there is a new such backup, also extends each server's backup at the servers whose logs
    /// end in another term.
    pub(super) fn add_doubtful(&mut self, site: &Site) {
        let safety = &site.checks.borrow().safety;
        let mut stopped = Vec::new();
        let mut has_added = false;
        for pid in site.cluster.pids() {
            let directory = site.cluster.disk(pid).durable_copy().start_process();
            let source = Source::stopped(directory.clone()).and_then(Source::require_data);
            let mut bytes = Vec::new();
            // The directory may be empty or corrupt.
            if source.and_then(|source| source.write(&mut bytes)).is_err() {
                continue;
            }
            let base = Rc::new(Base::new(bytes));
            let is_known = self.all.iter().any(|known| known.info == base.info);
            if !is_known && !safety.is_committed(base.last()) {
                self.all.push(Rc::clone(&base));
                has_added = true;
            }
            stopped.push((directory, base));
        }
        if !has_added {
            return;
        }
        for (directory, own) in &stopped {
            for (_, base) in stopped.iter().filter(|(_, base)| base.info.term != own.info.term) {
                base.continue_in(directory, own, safety);
            }
        }
    }

    /// Returns a random base. It prefers recent ones, because the servers soon delete the entries
    /// that follow an old one.
    pub(super) fn choose(&self, random: &mut Rng) -> Option<Rc<Base>> {
        let first = if random.u8(..4) == 0 { 0 } else { self.all.len().saturating_sub(4) };
        random.choice(&self.all[first..]).cloned()
    }
}

impl Base {
    fn new(bytes: Vec<u8>) -> Self {
        Self { info: verify(&bytes[..]).unwrap(), bytes }
    }

    fn last(&self) -> LogId {
        LogId { term: Term(self.info.term), index: Index::from(self.info.index) }
    }

    /// Continues this base at a server. Returns `None` after a fault or a justified refusal.
    pub(super) fn continue_at(&self, site: &mut Site, pid: Pid) -> Option<Vec<u8>> {
        use BackupError::{Directory, NoData, Stopped, TimedOut};
        let before = Circumstances {
            is_stopped: site.cluster.process(pid).is_none(),
            is_base_committed: site.checks.borrow().safety.is_committed(self.last()),
        };
        trace(&site.cluster, format_args!("operator: continues {:?} at {pid}", self.info));
        match site.cluster.backup_with_base(pid, &self.bytes) {
            Ok(bytes) => {
                self.check_result(&verify(&bytes[..]).unwrap());
                Some(bytes)
            }
            Err(Directory(_) | NoData(_) | Stopped | TimedOut) => None,
            Err(refusal) => {
                self.check_refusal(&site.checks.borrow(), before, &refusal);
                None
            }
        }
    }

    /// Continues this base in a stopped server's directory, whose own backup is `own`.
    fn continue_in(&self, directory: &SimulatedFiles, own: &Base, safety: &Safety) {
        let source = Source::stopped(directory.clone()).unwrap();
        let mut bytes = Vec::new();
        match source.write_with_base(&self.bytes[..], directory.clone(), &mut bytes) {
            Ok(info) => {
                self.check_result(&info);
                let continued = entries(&bytes);
                let own = entries(&own.bytes);
                let is_same_log = continued.ends_with(&own) || own.ends_with(&continued);
                assert!(is_same_log, "a base changes the entries of a server");
            }
            Err(BackupError::BehindBase) => {
                let is_justified = own.last() < self.last() || !safety.is_committed(own.last());
                assert!(is_justified, "{:?} refuses the older {:?}", own.info, self.info);
            }
            Err(BackupError::Gap { .. } | BackupError::OtherCluster) => {}
            Err(error) => panic!("{:?} refuses {:?}: {error}", own.info, self.info),
        }
    }

    fn check_result(&self, info: &BackupInfo) {
        assert_eq!(info.cluster_id, self.info.cluster_id, "a base of another cluster is accepted");
        assert_eq!(info.snapshot, self.info.snapshot, "a backup does not begin like its base");
        let is_as_new = (info.term, info.index) >= (self.info.term, self.info.index);
        assert!(is_as_new, "{info:?} is behind its base {:?}", self.info);
    }

    fn check_refusal(&self, checks: &Checks, before: Circumstances, error: &BackupError) {
        let cluster = format!("{:016x}", checks.model.membership.cluster.0);
        if self.info.cluster_id != Some(cluster) {
            return;
        }
        // A stopped server may be far behind. If it is corrupt, its log may even end before a
        // restore.
        let is_justified = match *error {
            BackupError::OtherCluster => before.is_stopped,
            BackupError::BehindBase => before.is_stopped || !before.is_base_committed,
            BackupError::Gap { oldest } => self.last_committed(&checks.safety).position() < oldest,
            _ => false,
        };
        assert!(is_justified, "a server refuses {:?}: {error}", self.info);
    }

    /// Returns the end of the last whole entry that is committed.
    fn last_committed(&self, safety: &Safety) -> Index {
        let entries = entries(&self.bytes);
        let Some(first) = entries.first() else { return self.last().index };
        let committed = entries.iter().rfind(|entry| safety.is_committed(entry.id));
        committed.map_or(first.previous_index(), |entry| entry.id.index)
    }
}
