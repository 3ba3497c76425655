//! The disk of a server in the virtual cluster.

use std::collections::{BTreeMap, VecDeque};

use crate::consensus::log::Log;
use crate::consensus::{Body, Message, VoteKind, Write};
use crate::entry::{HardState, LogEntry};
use crate::id::{Index, MemberId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Disk {
    /// How often a process started with this disk.
    pub(super) starts: u64,
    pub(super) state: HardState,
    /// The latest snapshot, as an empty log that continues after it.
    pub(super) snapshot: Log,
    entries: BTreeMap<Index, LogEntry>,
    /// The jobs that the server requested, in order. A crash loses them.
    pub(super) jobs: VecDeque<Job>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Job {
    Write(Write),
    /// Begins an empty log after a snapshot of the leader.
    Install(Log),
}

impl Disk {
    /// Ends the first job.
    pub(super) fn end_job(&mut self) -> Option<Job> {
        let job = self.jobs.pop_front()?;
        match &job {
            Job::Write(write) => {
                self.state = write.state;
                if let Some(first) = write.entries.first() {
                    self.entries.split_off(&(first.previous_index() + 1));
                }
                for entry in &write.entries {
                    self.entries.insert(entry.id.index, entry.clone());
                }
            }
            Job::Install(log) => {
                self.entries.clear();
                self.snapshot = log.clone();
            }
        }
        Some(job)
    }

    /// Returns whether the disk stores the vote or the entry that a message reports.
    pub(super) fn backs(&self, to: MemberId, message: &Message) -> bool {
        match message.body {
            Body::RequestVoteResponse { kind, term, is_granted: true, .. }
                if kind != VoteKind::PreVote =>
            {
                self.state.term > term || self.state == HardState { term, vote: Some(to) }
            }
            Body::AppendEntriesResponse { durable, .. }
            | Body::HeartbeatResponse { durable, .. }
                if durable.index > Index(0) =>
            {
                let has_entry = self.snapshot.matches(durable)
                    || self.entries.get(&durable.index).is_some_and(|entry| entry.id == durable);
                self.state.term > message.term || (self.state.term == message.term && has_entry)
            }
            _ => true,
        }
    }

    /// Returns up to `count` entries, if the disk stores the one after an index.
    pub(super) fn entries_after(&self, index: Index, count: usize) -> Vec<LogEntry> {
        let later = self.entries.range(index.next()..).map(|(_, entry)| entry);
        let entries: Vec<LogEntry> = later.take(count).cloned().collect();
        match entries.first() {
            Some(first) if first.previous_index() == index => entries,
            _ => Vec::new(),
        }
    }

    /// Loses the last entry, although it was synced.
    pub(super) fn lose_entry(&mut self) {
        self.entries.pop_last();
    }

    /// Returns the log that the next process finds.
    pub(super) fn log(&self) -> Log {
        let mut log = self.snapshot.clone();
        let after = self.entries.range(log.start().index + 1..);
        for (_, entry) in after {
            // The snapshot can be ahead of the log. Then the log may end with entries that were replaced.
            if entry.previous_index() != log.last().index || entry.id.term < log.last().term {
                break;
            }
            log.push(entry.clone());
        }
        log
    }
}
