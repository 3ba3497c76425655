//! Tracks the committed entries on their way to the state machine, and the reads that wait for
//! them.
//!
//! - `dispatched` is the last entry that was passed to the state machine, and `applied` is the last
//!   entry that the state machine has finished. `applied <= dispatched <= commit` always holds, and
//!   none of the three ever decreases. This is because the state machine runs its jobs in order,
//!   and because the engine installs a snapshot only if the snapshot is ahead of the commit index.
//! - The log contains all entries after `dispatched`. Compaction drops only entries that a snapshot
//!   includes, and this server's snapshots include only entries that were dispatched.

use std::collections::VecDeque;

use crate::consensus::{ConfirmedRead, Raft, ReadNumber};
use crate::entry::LogEntry;
use crate::id::Index;
use crate::machine::{Sessions, StoredSnapshot};

#[derive(Debug, Default)]
pub(super) struct ApplyQueue {
    /// The last entry that was passed to the state machine.
    dispatched: Index,
    /// The table of sessions, as it stands after all entries up to `dispatched`.
    sessions: Sessions,
    applied: Index,
    /// The index of the last command that the state machine completed. It advances during a job of
    /// many commands, whereas `applied` advances only when the whole job is done.
    progress: Index,
    /// The last entry of the last snapshot that was passed to the state machine.
    snapshot: Index,
    /// The linearizable reads that Raft has confirmed, and that wait until the state machine has
    /// applied their read index.
    reads: VecDeque<ConfirmedRead>,
    /// Limits the length of `reads`, which holds at most this many reads plus one. When the queue
    /// is full, a new read replaces the last one in the queue. The replaced read is not lost,
    /// because running a read also releases all reads with lower numbers. It merely has to wait
    /// until the new read's index is applied.
    max_reads: usize,
    ready_reads: ReadNumber,
}

impl ApplyQueue {
    pub(super) fn new(max_reads: usize) -> Self {
        Self { max_reads, ..Self::default() }
    }

    pub(super) fn dispatched(&self) -> Index {
        self.dispatched
    }

    pub(super) fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn progress(&self) -> Index {
        self.progress.max(self.applied)
    }

    /// Returns whether the state machine is still loading the last snapshot.
    pub(super) fn is_loading_snapshot(&self) -> bool {
        self.applied < self.snapshot
    }

    pub(super) fn handle_applied(&mut self, index: Index) {
        // `applied` decides when a linearizable read may run, so a wrong value could cause a stale
        // read.
        assert!(index >= self.applied, "the state machine went back to entry {index}");
        assert!(index <= self.dispatched, "the state machine never received entry {index}");
        self.applied = index;
    }

    pub(super) fn handle_progress(&mut self, index: Index) {
        debug_assert!(index <= self.dispatched, "the state machine never received command {index}");
        self.progress = index;
    }

    /// Advances `dispatched` to the last entry of a snapshot, and adopts the snapshot's sessions.
    /// The caller must also pass the snapshot to the state machine.
    pub(super) fn handle_snapshot(&mut self, snapshot: &StoredSnapshot) {
        self.snapshot = snapshot.id.last.index;
        assert!(self.snapshot >= self.dispatched, "a snapshot would roll the state back");
        self.dispatched = self.snapshot;
        self.sessions = snapshot.header.sessions.clone();
    }

    /// Returns the entries that were committed since the last call.
    pub(super) fn poll_entries(&mut self, raft: &Raft) -> Option<Vec<LogEntry>> {
        assert!(self.dispatched <= raft.commit(), "an uncommitted entry was dispatched");
        assert!(self.dispatched >= raft.log().start().index, "an entry was compacted too early");
        let entries = raft.log().entries_from(self.dispatched.next());
        let entries: Vec<LogEntry> =
            entries.take_while(|entry| entry.id.index <= raft.commit()).cloned().collect();
        self.dispatched = entries.last()?.id.index;
        for entry in &entries {
            self.sessions.apply(&entry.payload);
        }
        Some(entries)
    }

    /// Queues the latest read that Raft has confirmed, and returns the number of the last read that
    /// may run now. A read may run once the state machine has applied its read index (Ongaro's
    /// thesis, §6.4).
    pub(super) fn poll_reads(&mut self, confirmed: ConfirmedRead) -> ReadNumber {
        let known = self.reads.back().map_or(self.ready_reads, |read| read.number);
        if confirmed.number > known {
            self.reads.truncate(self.max_reads);
            self.reads.push_back(confirmed);
        }
        if let Some(last) = self.reads.iter().rposition(|read| read.index <= self.applied) {
            self.ready_reads = self.reads[last].number;
            self.reads.drain(..=last);
        }
        self.ready_reads
    }
}

#[cfg(test)]
impl ApplyQueue {
    pub(super) fn check_invariants(&self, raft: &Raft) {
        assert!(self.reads.len() <= self.max_reads + 1, "the confirmed reads are unbounded");
        if let Some(oldest) = self.reads.front() {
            assert!(oldest.number > self.ready_reads, "a read that ran still waits");
        }
        let confirmed = raft.confirmed_read();
        assert!(self.ready_reads <= confirmed.number, "an unconfirmed read runs");
        if self.ready_reads == confirmed.number {
            assert!(confirmed.index <= self.applied, "a read runs before its index is applied");
        } else if !raft.committed_membership().awaits_voters {
            assert!(confirmed.index > self.applied, "a read waits although its index is applied");
            assert_eq!(self.reads.back(), Some(&confirmed), "a confirmed read is lost");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_waits_for_its_own_index_and_not_for_later_ones() {
        let mut queue = ApplyQueue { dispatched: Index(9), ..ApplyQueue::new(2) };
        queue.handle_applied(Index(6));
        let read = |number, index| ConfirmedRead { number: ReadNumber(number), index };
        assert_eq!(queue.poll_reads(read(1, Index(7))), ReadNumber(0));
        assert_eq!(queue.poll_reads(read(2, Index(9))), ReadNumber(0));
        queue.handle_applied(Index(7));
        assert_eq!(queue.poll_reads(read(2, Index(9))), ReadNumber(1));
        queue.handle_applied(Index(9));
        assert_eq!(queue.poll_reads(read(3, Index(9))), ReadNumber(3));
    }

    #[test]
    fn no_read_of_a_full_queue_runs_before_its_index() {
        let mut queue = ApplyQueue { dispatched: Index(5), ..ApplyQueue::new(2) };
        let read = |number| ConfirmedRead { number: ReadNumber(number), index: Index(number) };
        for number in 1..=5 {
            queue.poll_reads(read(number));
        }
        for (applied, ready) in [(1, 1), (2, 2), (3, 2), (4, 2), (5, 5)] {
            queue.handle_applied(Index(applied));
            assert_eq!(queue.poll_reads(read(5)), ReadNumber(ready));
        }
    }
}
