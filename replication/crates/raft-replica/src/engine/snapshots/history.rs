//! Reads entries for lagging followers from the *history*: the log segments that a snapshot has
//! replaced, but that are still on disk.
//!
//! Without the history, a follower that is slightly behind the latest snapshot would need a copy of
//! the whole state. Under load, that follower might never catch up: by the end of each transfer,
//! the leader could have taken another snapshot and dropped the entries that the follower needs
//! next.

use std::collections::BTreeSet;

use crate::consensus::Raft;
use crate::engine::output::ReadJob;
use crate::id::MemberId;

/// Issues the disk reads of old entries for lagging followers, with at most one read in flight for
/// each follower.
#[derive(Debug, Default)]
pub(super) struct HistoryReader {
    reading: BTreeSet<MemberId>,
    completed: u64,
}

impl HistoryReader {
    pub(super) fn is_reading(&self) -> bool {
        !self.reading.is_empty()
    }

    /// Returns how many reads have ended.
    pub(super) fn completed(&self) -> u64 {
        self.completed
    }

    pub(super) fn handle_read(&mut self, follower: MemberId) {
        debug_assert!(self.reading.contains(&follower), "no read is in flight for {follower}");
        self.reading.remove(&follower);
        self.completed += 1;
    }

    pub(super) fn poll_reads(&mut self, raft: &Raft) -> Vec<ReadJob> {
        let mut jobs = Vec::new();
        for wanted in raft.wanted_entries() {
            let is_new = self.reading.insert(wanted.follower);
            if is_new {
                jobs.push(ReadJob::Entries { wanted, committed: raft.log().compacted().clone() });
            }
        }
        jobs
    }
}

#[cfg(test)]
impl HistoryReader {
    pub(super) fn check_invariants(&self, jobs: usize) {
        assert_eq!(self.reading.len(), jobs, "the reads of old entries are miscounted");
    }
}
