//! The leader's side of log replication to one follower (§3.5 and §10.2.2).
//!
//! The leader retransmits entries only after a rejection. If an acknowledgement is overdue, it sends a probe: an empty
//! `AppendEntries` that travels behind the entries. The follower rejects the probe exactly if entries were lost.
//!
//! A follower that is behind the log in memory gets entries from the *history*: the old segments on the disk. They
//! share the window and the probes with all other entries. The history also contains overwritten entries, so each id is
//! checked before it is sent. Only if the history lacks an entry does the follower need a snapshot.
//!
//! Of the fields, only `matched` and `round` affect safety, since the leader counts them for commits and reads.
//! `matched` rises only to an entry of the leader's log that the follower reported as durable in this term. Neither
//! falls, unless the follower provably lost entries. Everything else is a guess, and a wrong guess only costs messages.

use std::time::Duration;

use super::inflights::Inflights;
use super::message::{Attempt, Body, Round};
use super::node::Node;
use super::thrift::MAX_DELAY;
use crate::entry::{LogEntry, Terms};
use crate::id::{Index, LogId, MemberId};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Progress {
    state: State,
    /// The last entry that the follower acknowledged. The term lets heartbeats check it after compaction.
    matched: LogId,
    /// The next message continues after this index. It is `nextIndex - 1` in the thesis.
    sent: Index,
    /// The greatest value of `sent` so far.
    max_sent: Index,
    /// Counts the rewinds. One loss causes many rejections, and only the first one may cause a retransmission.
    attempt: Attempt,
    inflights: Inflights,
    until_probe: Duration,
    /// Runs while the leader holds back entries or its commit index. Both then share a message with later ones.
    until_flush: Option<Duration>,
    /// The round of the last heartbeat.
    sent_round: Round,
    /// The commit index in the last message.
    sent_commit: Index,
    /// The last round of heartbeats that the follower confirmed.
    round: Round,
    since_last_contact: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum State {
    /// The leader sends only probes, until it knows that the follower's log matches up to `sent`.
    #[default]
    Probe,
    /// The leader sends entries as they come, from the memory or from the history.
    Replicate,
    /// The follower needs entries that are gone.
    Snapshot,
    /// The follower lost entries that it had acknowledged. It gets only heartbeats, and counts for no quorum.
    RolledBack,
}

impl Progress {
    /// Returns the progress of a follower whose log probably matches up to this index.
    pub(super) fn new(sent: Index) -> Self {
        Self { sent, max_sent: sent, ..Self::default() }
    }

    /// Returns the last index of the leader's log that is durable on the follower.
    pub(crate) fn matched(&self) -> Index {
        self.matched.index
    }

    pub(crate) fn since_last_contact(&self) -> Duration {
        self.since_last_contact
    }

    pub(crate) fn needs_snapshot(&self) -> bool {
        self.state == State::Snapshot
    }

    /// Returns whether the follower provably lacks an entry that it acknowledged to this leader.
    pub(crate) fn has_lost_entries(&self) -> bool {
        self.state == State::RolledBack
    }

    pub(super) fn round(&self) -> Round {
        self.round
    }

    pub(super) fn sent_round(&self) -> Round {
        self.sent_round
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.since_last_contact += elapsed;
        if let Some(remaining) = &mut self.until_flush {
            *remaining = remaining.saturating_sub(elapsed);
        }
        if let Some(remaining) = self.next_probe() {
            self.until_probe = remaining.saturating_sub(elapsed);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        // A flush that is due waits for an acknowledgement to make room.
        let flush = self.until_flush.filter(|time| !time.is_zero());
        [self.next_probe(), flush].into_iter().flatten().min()
    }

    /// Returns when the next probe is due, if the leader waits for the follower.
    fn next_probe(&self) -> Option<Duration> {
        let is_idle = self.state == State::Replicate && self.matched.index == self.sent;
        (!is_idle && !self.has_lost_entries()).then_some(self.until_probe)
    }

    /// Pauses replication. It is unknown which message was lost, so a probe has to find out.
    pub(super) fn handle_loss(&mut self) {
        if self.state == State::Replicate {
            self.state = State::Probe;
        }
    }

    pub(super) fn handle_snapshot_sent(&mut self, index: Index) {
        if self.needs_snapshot() {
            self.rewind(index);
            self.until_probe = Duration::ZERO;
        }
    }

    pub(super) fn handle_response(&mut self, node: &Node, response: &Body) {
        if self.has_lost_entries() {
            return;
        }
        match *response {
            Body::AppendEntriesResponse { received, durable } => {
                self.acknowledge(node, received, durable);
            }
            Body::AppendEntriesRejected { attempt, hint } => {
                if attempt == self.attempt && !self.needs_snapshot() {
                    self.handle_rejection(node, hint);
                }
            }
            Body::HeartbeatResponse { round, durable } => {
                self.round = self.round.max(round);
                if node.log().known_id(durable.index) == Some(durable) {
                    self.acknowledge(node, durable.index, durable);
                }
            }
            // The heartbeat named the entry, so it left after the acknowledgement. Within a term, only the snapshot of
            // a later leader can remove such an entry. That snapshot would contradict this log.
            Body::HeartbeatRejected { missing, start }
                if (Index(1)..=self.matched.index).contains(&missing)
                    && node.log().matches(start) =>
            {
                *self = Self { state: State::RolledBack, ..Self::default() };
            }
            _ => return,
        }
        self.since_last_contact = Duration::ZERO;
    }

    pub(super) fn send_entries(&mut self, node: &mut Node, to: MemberId) {
        while let Some(append) = self.poll_append(node) {
            node.send(to, append);
        }
    }

    /// Returns the index after which the follower needs compacted entries, if its window is at most half full.
    pub(super) fn wants_entries_after(&self, node: &Node) -> Option<Index> {
        let is_compacted = self.sent < node.log().start().index;
        let has_capacity = self.inflights.bytes() <= node.config.max_inflight_bytes / 2;
        (self.state == State::Replicate && is_compacted && has_capacity).then_some(self.sent)
    }

    /// Sends compacted entries, as far as they are committed and continue the last message.
    ///
    /// The last one may exceed the window. Otherwise it would be read from the disk twice.
    pub(super) fn send_history(&mut self, node: &mut Node, to: MemberId, entries: &[LogEntry]) {
        let mut rest = entries;
        while self.state == State::Replicate {
            let compacted = node.log().compacted();
            let Some(previous) = compacted.id(self.sent) else { return };
            // The follower commits each entry that it gets, since the commit index is further.
            let unsent = continuation(previous, rest, compacted);
            let entries = self.take_entries(node, unsent, usize::MAX);
            if entries.is_empty() {
                return;
            }
            rest = &rest[entries.len()..];
            let append = self.append_entries(node, previous, entries);
            node.send(to, append);
        }
    }

    /// Returns the next `AppendEntries` to send.
    fn poll_append(&mut self, node: &Node) -> Option<Body> {
        let log = node.log();
        let previous = log.known_id(self.sent);
        if previous.is_none() && self.sent < log.start().index && !self.has_lost_entries() {
            self.state = State::Snapshot;
        }
        let mut entries = Vec::new();
        if self.state == State::Replicate && self.sent >= log.start().index {
            let available_bytes =
                node.config.max_inflight_bytes.saturating_sub(self.inflights.bytes());
            entries = self.take_entries(node, log.entries_from(self.sent.next()), available_bytes);
        }
        if entries.is_empty() && !self.is_probe_due() {
            return None;
        }
        // Probes continue during a snapshot. The follower may store more entries than the leader knows of.
        Some(self.append_entries(node, previous.unwrap_or(log.start()), entries))
    }

    fn append_entries(&mut self, node: &Node, previous: LogId, entries: Vec<LogEntry>) -> Body {
        // A message with entries reveals an earlier loss just as a probe does.
        self.until_probe = node.config.heartbeat_interval();
        self.sent_commit = node.commit();
        if self.sent == node.log().last().index {
            self.until_flush = None;
        }
        Body::AppendEntries { attempt: self.attempt, previous, entries, commit: node.commit() }
    }

    /// Sends a heartbeat. Unlike in the thesis, it is no `AppendEntries`, so it can overtake entries on a busy link.
    ///
    /// The heartbeat names the last acknowledged entry, so the follower can commit up to there
    /// regardless of the entries in flight.
    pub(super) fn send_heartbeat(&mut self, node: &mut Node, to: MemberId, round: Round) {
        self.sent_round = round;
        self.sent_commit = node.commit();
        node.send(to, Body::Heartbeat { round, matched: self.matched, commit: node.commit() });
    }

    /// Sends the entries and the commit index in this turn, since the follower waits for them.
    pub(super) fn flush(&mut self) {
        self.until_flush = Some(Duration::ZERO);
    }

    /// Starts or stops the timer for a flush, after the messages of a turn.
    pub(super) fn schedule_flush(&mut self, node: &Node) {
        let is_behind = self.sent < node.log().last().index || self.lacks_commit(node);
        if !is_behind {
            self.until_flush = None;
        } else if self.until_flush.is_none() {
            let delay = if self.state == State::Replicate { MAX_DELAY } else { Duration::ZERO };
            self.until_flush = Some(delay);
        }
    }

    /// Returns whether the follower needs its next `AppendEntries` now, even if the commit does not.
    pub(super) fn awaits_entries(&self, node: &Node, id: MemberId) -> bool {
        self.is_flush_due()
            || self.is_probe_due()
            || node.log().entries_from(self.sent.next()).any(|entry| entry.is_awaited_by(id))
    }

    /// Returns whether the follower needs the commit index now. Otherwise that can wait for the next message.
    pub(super) fn awaits_commit(&self, node: &Node, id: MemberId) -> bool {
        let untold = node.log().entries_from(self.sent_commit + 1);
        let mut committed = untold.take_while(|entry| entry.id.index <= node.commit());
        self.lacks_commit(node)
            && (self.is_flush_due() || committed.any(|entry| entry.is_awaited_by(id)))
    }

    fn is_flush_due(&self) -> bool {
        self.until_flush == Some(Duration::ZERO)
    }

    fn is_probe_due(&self) -> bool {
        self.next_probe() == Some(Duration::ZERO)
    }

    fn lacks_commit(&self, node: &Node) -> bool {
        self.state == State::Replicate && self.sent_commit < node.commit().min(self.sent)
    }

    /// Notes that the follower's log reaches `received` in memory, and `durable` on its disk (§3.5).
    fn acknowledge(&mut self, node: &Node, received: Index, durable: LogId) {
        // The follower may have received committed entries in a snapshot.
        let possible = durable.index..=self.max_sent.max(node.commit());
        let is_own_entry = node.log().matches(durable) && durable.term <= node.term();
        if !possible.contains(&received) || !is_own_entry {
            return;
        }
        if received >= self.sent && node.log().known_id(received).is_some() {
            self.state = State::Replicate;
            self.sent = received;
        }
        if durable.index > self.matched.index {
            self.matched = durable;
            self.inflights.remove_up_to(durable.index);
            if self.state == State::Probe {
                // The link is no longer congested.
                self.until_probe = Duration::ZERO;
            }
        }
    }

    /// Goes back to the last entry at which the logs can agree. Both sides skip whole terms in this search (§3.5).
    fn handle_rejection(&mut self, node: &Node, hint: LogId) {
        let before = self.sent;
        let log = node.log();
        let can_agree = log.find_conflict(hint).or_else(|| log.compacted().find_conflict(hint));
        self.rewind(can_agree.map_or(Index::ZERO, |id| id.index).min(before));
        if log.known_id(self.sent) == Some(hint) {
            // The follower named this very entry, so no probe is needed.
            self.state = State::Replicate;
        } else if self.sent < before {
            self.until_probe = Duration::ZERO;
        }
    }

    /// Probes at an index, and regards all later entries as lost.
    fn rewind(&mut self, index: Index) {
        self.state = State::Probe;
        self.sent = index.max(self.matched.index);
        self.attempt = self.attempt.next();
        self.inflights.remove_after(self.sent);
    }

    /// Returns as many of the unsent entries as fit into the next message, and records them as in flight.
    /// `available_bytes` is the unused part of the window.
    fn take_entries<'a>(
        &mut self,
        node: &Node,
        unsent: impl Iterator<Item = &'a LogEntry>,
        available_bytes: usize,
    ) -> Vec<LogEntry> {
        // The first entry may exceed the limit for a message. On an idle link, it may exceed the window too.
        let mut limit = if self.inflights.is_empty() { usize::MAX } else { available_bytes };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for entry in unsent {
            if bytes + entry.size() > limit {
                break;
            }
            bytes += entry.size();
            entries.push(entry.clone());
            limit = available_bytes.min(node.config.max_append_bytes);
        }
        if let Some(last) = entries.last() {
            self.sent = last.id.index;
            self.max_sent = self.max_sent.max(self.sent);
            self.inflights.push(self.sent, bytes);
        }
        entries
    }
}

/// Returns the first entries, as long as they are committed and follow `previous` without a gap.
fn continuation<'a>(
    mut previous: LogId,
    entries: &'a [LogEntry],
    committed: &Terms,
) -> impl Iterator<Item = &'a LogEntry> {
    entries.iter().take_while(move |entry| {
        let follows = entry.previous_index() == previous.index;
        previous = entry.id;
        follows && committed.contains(entry.id)
    })
}
