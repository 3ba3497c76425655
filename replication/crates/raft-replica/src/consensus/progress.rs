//! The leader's side of log replication to one follower (§3.5 and §10.2.2).
//!
//! The leader retransmits entries only after the follower has rejected a message. If an acknowledgement is overdue, the
//! leader sends a *probe*: an empty `AppendEntries` that follows the entries already sent. The follower accepts the
//! probe if all those entries have arrived, and rejects it if any were lost.
//!
//! The leader pipelines entries: it sends more without waiting for acknowledgements, until the unacknowledged bytes
//! fill the follower's *window* (`max_inflight_bytes`).
//!
//! If a follower needs entries that are no longer in memory, the leader reads them from the *history*, which consists
//! of the old log segments on its disk. These entries are replicated in the same way as entries from memory. The
//! segments can also contain stale entries that were never committed, so the leader checks the id of each entry before
//! sending it. The follower needs a snapshot only if an entry is missing from the history.
//!
//! Only two fields of `Progress` affect safety: the leader uses `matched` to commit entries, and `round` to confirm
//! reads. `matched` rises only to an entry of the leader's log that the follower has reported as durable in this term.
//! Neither field ever decreases, unless the follower has provably lost entries. All other fields are estimates, and a
//! wrong estimate only costs extra messages.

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
    /// The last entry that the follower acknowledged as durable (`matchIndex` in the thesis). It includes the term, so
    /// that heartbeats can still name the entry after the leader has compacted it.
    matched: LogId,
    /// The index after which the next `AppendEntries` begins. This is `nextIndex - 1` in the thesis.
    sent: Index,
    /// The greatest value of `sent` so far.
    max_sent: Index,
    /// Counts how many times the leader has moved `sent` back in order to retransmit. Each `AppendEntries` carries the
    /// current count, and the follower echoes it in a rejection.
    ///
    /// When one message is lost, the follower rejects all the later messages in the pipeline. The leader increments the
    /// count on the first of these rejections. The remaining rejections still carry the old count, so the leader
    /// ignores them and retransmits only once.
    attempt: Attempt,
    inflights: Inflights,
    until_probe: Duration,
    /// How much longer the leader may hold back entries or a new commit index, so that they can share a message with
    /// later ones. `None` if nothing is held back.
    until_flush: Option<Duration>,
    /// The round of the last heartbeat that was sent to this follower.
    sent_round: Round,
    /// The commit index in the last message that was sent to this follower.
    sent_commit: Index,
    /// The latest round of heartbeats to which the follower has responded.
    round: Round,
    since_last_contact: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum State {
    /// The leader sends only probes (`AppendEntries` without entries), until it knows that the follower's log matches
    /// up to `sent`.
    #[default]
    Probe,
    /// The leader sends entries without waiting for acknowledgements. It takes them from memory, or from old log
    /// segments on its disk.
    Replicate,
    /// The follower needs entries that the leader has neither in memory nor on its disk.
    Snapshot,
    /// The follower has lost entries that it had acknowledged, so its disk cannot be trusted. The leader sends it only
    /// heartbeats, and does not count it towards any quorum.
    RolledBack,
}

impl Progress {
    /// Creates the state for a new follower. `sent` is the leader's guess of how far the follower's log matches its
    /// own, and the first probe checks that guess.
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
        // Ignore the flush timer if it has already expired. The timer stays expired when the leader was unable to send
        // the entries that it had held back, for example because too many bytes are unacknowledged. The leader must
        // then wait for a response from the follower, and a timeout of zero would only make the caller spin.
        let flush = self.until_flush.filter(|time| !time.is_zero());
        [self.next_probe(), flush].into_iter().flatten().min()
    }

    /// Returns the time until the next probe, an empty `AppendEntries` that checks whether earlier messages were lost.
    /// Returns `None` if no probe is needed, either because the follower has acknowledged everything, or because the
    /// leader has stopped replicating to a follower whose disk lost data.
    fn next_probe(&self) -> Option<Duration> {
        let is_idle = self.state == State::Replicate && self.matched.index == self.sent;
        (!is_idle && !self.has_lost_entries()).then_some(self.until_probe)
    }

    /// Pauses replication after the transport reported a possible loss. The leader does not know which message was
    /// lost, if any, so it sends no more entries until the follower's response shows where its log ends.
    pub(super) fn handle_loss(&mut self) {
        if self.state == State::Replicate {
            self.state = State::Probe;
        }
    }

    /// Resumes replication with a probe at `index`, the last entry of the snapshot that the follower has installed.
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
                // A rejection from an earlier attempt is stale: the leader has already gone back since that request.
                if attempt == self.attempt && !self.needs_snapshot() {
                    self.handle_rejection(node, hint);
                }
            }
            Body::HeartbeatResponse { round, durable } => {
                self.round = self.round.max(round);
                // Treat the follower's last durable entry as an acknowledgement, but only if the leader's log has the
                // same entry. The follower may have received that entry from an earlier leader.
                if node.log().known_id(durable.index) == Some(durable) {
                    self.acknowledge(node, durable.index, durable);
                }
            }
            // The follower lacks an entry that it has acknowledged. The leader concludes that the follower's disk has
            // lost data, because both innocent explanations are ruled out.
            //
            // The heartbeat cannot have overtaken the entry, because a heartbeat names only entries that were already
            // acknowledged. Nor can a snapshot from a later leader have replaced the entry: `start`, the last entry of
            // the follower's snapshot, would then not match this leader's log.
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

    /// Returns the index after which the caller should read entries from the disk for this follower, or `None` if the
    /// follower needs no entries from the disk.
    ///
    /// Also returns `None` while more than half of `max_inflight_bytes` is unacknowledged. Each read yields about half
    /// of that limit, so the new entries would not fit.
    pub(super) fn wants_entries_after(&self, node: &Node) -> Option<Index> {
        let is_compacted = self.sent < node.log().start().index;
        let has_capacity = self.inflights.bytes() <= node.config.max_inflight_bytes / 2;
        (self.state == State::Replicate && is_compacted && has_capacity).then_some(self.sent)
    }

    /// Sends the follower entries that were read from old log segments on the disk. Stops at the first entry that is
    /// not known to be committed, or that does not directly follow the last entry sent.
    ///
    /// This function does not enforce `max_inflight_bytes`, because the caller has already sized its read to fit. The
    /// last entry may still exceed the limit, but is sent anyway, because it would otherwise have to be read from the
    /// disk a second time.
    pub(super) fn send_history(&mut self, node: &mut Node, to: MemberId, entries: &[LogEntry]) {
        let mut rest = entries;
        while self.state == State::Replicate {
            let compacted = node.log().compacted();
            let Some(previous) = compacted.id(self.sent) else { return };
            // Send an entry only if its id is in `compacted`, which lists the committed entries. The log files can also
            // contain stale entries that were never committed, because a later leader replaced them. The follower must
            // not receive a stale entry: the leader's commit index is already past that index, so the follower would
            // commit the entry at once.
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
        // An `AppendEntries` must name the entry that precedes its new entries. If the leader has compacted that entry
        // and no longer knows its id, the follower can catch up only from a snapshot.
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
        // Send probes even if the follower seems to need a snapshot. The follower may have more entries than the leader
        // thinks, and if it accepts a probe, replication resumes without the snapshot.
        Some(self.append_entries(node, previous.unwrap_or(log.start()), entries))
    }

    fn append_entries(&mut self, node: &Node, previous: LogId, entries: Vec<LogEntry>) -> Body {
        // Postpone the next probe. A probe exists to detect lost messages, and this `AppendEntries` does that just as
        // well, because the follower rejects it if an earlier message was lost.
        self.until_probe = node.config.heartbeat_interval();
        self.sent_commit = node.commit();
        if self.sent == node.log().last().index {
            self.until_flush = None;
        }
        Body::AppendEntries { attempt: self.attempt, previous, entries, commit: node.commit() }
    }

    /// Sends a heartbeat. Unlike in the thesis, a heartbeat is a separate message, not an empty `AppendEntries`. The
    /// follower can handle it without having received the entries in flight, so the heartbeat may overtake those
    /// entries on a busy link.
    ///
    /// The heartbeat names the last entry that the follower has acknowledged. This tells the follower that its log
    /// matches the leader's up to that entry, and so how far it may safely commit.
    pub(super) fn send_heartbeat(&mut self, node: &mut Node, to: MemberId, round: Round) {
        self.sent_round = round;
        self.sent_commit = node.commit();
        node.send(to, Body::Heartbeat { round, matched: self.matched, commit: node.commit() });
    }

    /// Makes the leader send this follower any unsent entries and the latest commit index at the end of this turn,
    /// instead of holding them back for batching.
    pub(super) fn flush(&mut self) {
        self.until_flush = Some(Duration::ZERO);
    }

    /// Updates the flush timer, which limits how long the leader holds back messages for batching. Called at the end of
    /// each turn. The timer starts if entries or a new commit index remain unsent, and stops if nothing remains.
    pub(super) fn schedule_flush(&mut self, node: &Node) {
        let is_behind = self.sent < node.log().last().index || self.lacks_commit(node);
        if !is_behind {
            self.until_flush = None;
        } else if self.until_flush.is_none() {
            let delay = if self.state == State::Replicate { MAX_DELAY } else { Duration::ZERO };
            self.until_flush = Some(delay);
        }
    }

    /// Returns whether the follower needs its next `AppendEntries` now, even if the leader would otherwise hold its
    /// entries back for batching. That is the case if the flush timer or the probe timer has expired, or if the
    /// follower is waiting for an unsent entry, such as a command that it proposed itself.
    pub(super) fn awaits_entries(&self, node: &Node, id: MemberId) -> bool {
        self.is_flush_due()
            || self.is_probe_due()
            || node.log().entries_from(self.sent.next()).any(|entry| entry.is_awaited_by(id))
    }

    /// Returns whether the leader should send the follower the new commit index right away, instead of including it in
    /// a later message. That is the case if the flush timer has expired, or if the follower is waiting for one of the
    /// newly committed entries, such as a command that it proposed itself.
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

    /// Returns whether the follower has been sent committed entries without being told that they are committed.
    fn lacks_commit(&self, node: &Node) -> bool {
        self.state == State::Replicate && self.sent_commit < node.commit().min(self.sent)
    }

    /// Handles an acknowledgement from the follower (§3.5). The follower has received the entries up to `received`, and
    /// has synced those up to `durable` to its disk.
    fn acknowledge(&mut self, node: &Node, received: Index, durable: LogId) {
        // Ignore an implausible acknowledgement. The follower can have received entries in two ways: from this leader's
        // messages, which reach up to `max_sent`, or in a snapshot, which reaches at most up to the commit index. In
        // addition, the acknowledged entry must match the leader's log.
        let possible = durable.index..=self.max_sent.max(node.commit());
        let is_own_entry = node.log().matches(durable) && durable.term <= node.term();
        if !possible.contains(&received) || !is_own_entry {
            return;
        }
        // The follower has received everything that was sent, so the logs match up to there and probing can end.
        if received >= self.sent && node.log().known_id(received).is_some() {
            self.state = State::Replicate;
            self.sent = received;
        }
        if durable.index > self.matched.index {
            self.matched = durable;
            self.inflights.remove_up_to(durable.index);
            if self.state == State::Probe {
                // Entries are being acknowledged again, so the link is no longer congested. Probe without delay.
                self.until_probe = Duration::ZERO;
            }
        }
    }

    /// Handles a rejected `AppendEntries` by moving `sent` back to the last entry that the follower's log could share
    /// with the leader's.
    ///
    /// Moving back by one entry per rejection would cost a round trip for each entry. Instead, both sides skip entries
    /// that cannot match, often whole terms at a time (§3.5). The follower does so when it chooses `hint`, and the
    /// leader then searches its own log backwards from `hint`.
    fn handle_rejection(&mut self, node: &Node, hint: LogId) {
        let before = self.sent;
        let log = node.log();
        let can_agree = log.find_conflict(hint).or_else(|| log.compacted().find_conflict(hint));
        self.rewind(can_agree.map_or(Index::ZERO, |id| id.index).min(before));
        if log.known_id(self.sent) == Some(hint) {
            // Both logs contain the hinted entry, so they match up to there, and no probe is needed.
            self.state = State::Replicate;
        } else if self.sent < before {
            self.until_probe = Duration::ZERO;
        }
    }

    /// Moves `sent` back to `index`, treats all later entries as lost, and switches to probing. `sent` never falls
    /// below `matched`, because the follower has already acknowledged the entries up to there.
    fn rewind(&mut self, index: Index) {
        self.state = State::Probe;
        self.sent = index.max(self.matched.index);
        self.attempt = self.attempt.next();
        self.inflights.remove_after(self.sent);
    }

    /// Returns as many of the unsent entries as fit into the next message, and records them as in flight.
    /// `available_bytes` is how many more bytes may be unacknowledged at this follower.
    fn take_entries<'a>(
        &mut self,
        node: &Node,
        unsent: impl Iterator<Item = &'a LogEntry>,
        available_bytes: usize,
    ) -> Vec<LogEntry> {
        // The first entry of a message may exceed `max_append_bytes`. If nothing is in flight, the first entry may also
        // exceed `available_bytes`. Entries cannot be split, so without these two exceptions, a very large entry could
        // never be sent.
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

/// Returns the leading entries of `entries` that continue the log after `previous`. Stops at the first gap, or at the
/// first entry whose id is not listed in `committed`.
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
