//! What a leader knows of a follower.

use std::collections::VecDeque;
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::Settings;
use crate::consensus::log::Log;
use crate::entry::{LogEntry, Position};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    /// The follower has all entries up to this index on its disk.
    pub matched: u64,
    /// The next entry to send.
    next: u64,
    mode: Mode,
    /// The first round that asked whether the logs agree before `next`. Earlier answers are too old.
    asked: u64,
    /// The entries that the follower has not acknowledged, by message: the index of the last one, and
    /// their size.
    in_flight: VecDeque<(u64, usize)>,
    /// The follower was told that all entries up to this index are committed.
    told: u64,
    /// The last round of heartbeats that the follower has confirmed.
    pub round: u64,
    /// How long the follower has not answered.
    pub silence: Duration,
    /// How long the follower has acknowledged no entry although some are in flight.
    stalled: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Mode {
    /// Heartbeats ask whether the logs agree before `next`. Until then, no entries are sent.
    Probe,
    /// The leader sends entries as they come.
    Stream,
    /// The follower gets a snapshot.
    Snapshot,
}

impl Progress {
    /// Returns the progress of a follower that will be asked in this round whether the logs agree
    /// before `next`.
    pub(super) fn new(next: u64, round: u64) -> Self {
        Self {
            matched: 0,
            next,
            mode: Mode::Probe,
            asked: round,
            in_flight: VecDeque::new(),
            told: 0,
            round: 0,
            silence: Duration::ZERO,
            stalled: Duration::ZERO,
        }
    }

    /// Returns whether the follower gets a snapshot.
    pub(crate) fn is_in_snapshot(&self) -> bool {
        self.mode == Mode::Snapshot
    }

    /// Lets time pass. Returns whether messages seem to be lost.
    pub(super) fn advance(&mut self, elapsed: Duration, settings: &Settings) -> bool {
        self.silence += elapsed;
        if self.mode == Mode::Stream && !self.in_flight.is_empty() {
            self.stalled += elapsed;
        }
        self.stalled >= settings.election
    }

    /// Notes that messages may be lost. From this round on, the leader asks how far the follower is.
    pub(super) fn note_loss(&mut self, round: u64) {
        if self.mode != Mode::Snapshot {
            self.probe(self.matched, round);
        }
    }

    /// Notes that the follower has a snapshot up to an index, or that the attempt has failed.
    pub(super) fn snapshot_ended(&mut self, received: Option<u64>, round: u64) {
        if self.mode == Mode::Snapshot {
            self.probe(self.matched.max(received.unwrap_or(0)), round);
        }
    }

    /// Asks from this round on whether the logs agree up to an index.
    fn probe(&mut self, index: u64, round: u64) {
        (self.mode, self.next, self.asked) = (Mode::Probe, index + 1, round);
        self.stalled = Duration::ZERO;
    }

    /// Notes any answer to an `Append` of this round.
    pub(super) fn confirm(&mut self, round: u64) {
        self.silence = Duration::ZERO;
        self.round = self.round.max(round);
    }

    pub(super) fn acknowledge(&mut self, round: u64, durable: u64, received: u64) {
        if durable > self.matched {
            self.matched = durable;
            self.stalled = Duration::ZERO;
        }
        while self.in_flight.front().is_some_and(|(last, _)| *last <= durable) {
            self.in_flight.pop_front();
        }
        if self.mode == Mode::Probe && round >= self.asked {
            self.mode = Mode::Stream;
            self.next = received.max(self.matched) + 1;
            // The others are lost. Entries that wait for a slow disk still limit what is sent.
            while self.in_flight.back().is_some_and(|(last, _)| *last >= self.next) {
                self.in_flight.pop_back();
            }
        }
    }

    /// Handles the answer that the follower has another log. The logs can agree up to `agreement`.
    /// Returns whether the leader must ask again, in the round `next`.
    pub(super) fn diverge(&mut self, round: u64, agreement: u64, next: u64) -> bool {
        if self.mode == Mode::Snapshot || round < self.asked {
            return false;
        }
        // Usually the follower has acknowledged nothing after that. But its disk may have lost entries.
        self.matched = self.matched.min(agreement);
        self.probe(agreement, next);
        true
    }

    /// Returns whether the log no longer has the entries that the follower needs. Then it gets a
    /// snapshot.
    pub(super) fn begins_snapshot(&mut self, log: &Log) -> bool {
        if self.mode == Mode::Snapshot && self.matched >= log.start().index {
            // The follower has more entries than this leader knew.
            (self.mode, self.next) = (Mode::Stream, self.matched + 1);
        }
        if self.mode == Mode::Snapshot || log.term(self.next - 1).is_some() {
            return false;
        }
        self.mode = Mode::Snapshot;
        self.in_flight.clear();
        true
    }

    /// Returns the next entries to send, and the position before them.
    pub(super) fn next_entries(
        &mut self,
        log: &Log,
        commit: u64,
        settings: &Settings,
    ) -> Option<(Position, Vec<LogEntry>)> {
        let in_flight: usize = self.in_flight.iter().map(|(_, size)| size).sum();
        if self.mode != Mode::Stream || in_flight >= settings.in_flight_bytes {
            return None;
        }
        let previous = log.position(self.next - 1)?;
        let mut size = 0;
        let fits = |entry: &&LogEntry| {
            let is_first = size == 0;
            size += entry.size();
            is_first || size <= settings.append_bytes
        };
        let entries: Vec<_> = log.from(self.next).take_while(fits).cloned().collect();
        let last = entries.last()?.at.index;
        self.in_flight.push_back((last, entries.iter().map(LogEntry::size).sum()));
        (self.next, self.told) = (last + 1, commit);
        Some((previous, entries))
    }

    /// Returns the position that a heartbeat asks for.
    pub(super) fn heartbeat(&mut self, log: &Log, commit: u64) -> Position {
        self.told = commit;
        let index = match self.mode {
            Mode::Probe => self.next - 1,
            Mode::Stream => self.matched,
            Mode::Snapshot => log.start().index,
        };
        // All logs agree at the position 0.
        log.position(index).unwrap_or_default()
    }

    /// Returns whether the follower waits to learn that an entry was committed. It learns of others with
    /// the next entries or heartbeat.
    pub(super) fn must_learn(&self, pid: Pid, log: &Log, commit: u64) -> bool {
        let is_committed = |entry: &&LogEntry| entry.at.index <= commit;
        let mut news = log.from(self.told + 1).take_while(is_committed);
        let member = log.membership().members.get(&pid);
        let member = member.filter(|_| self.mode == Mode::Stream);
        member.is_some_and(|member| news.any(|entry| entry.concerns(member.disk)))
    }
}
