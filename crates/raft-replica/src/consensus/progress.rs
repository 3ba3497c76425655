//! The leader's side of log replication to one follower (§3.5 and §10.2.2).
//!
//! The leader retransmits entries only after a rejection. If an acknowledgement is overdue, it sends a probe: an empty
//! `AppendEntries` that travels behind the entries. The follower rejects the probe exactly if entries were lost.
//!
//! The leader pipelines entries: it sends more without waiting for acknowledgements, until the unacknowledged bytes
//! fill the follower's *window* (`max_inflight_bytes`).
//!
//! A follower that needs entries from before the log in memory gets them from the *history*: the old log segments on
//! the leader's disk. They are replicated in the same way as entries from memory. The history also contains entries
//! that were later overwritten, so the leader checks each id before it sends the entry. The follower needs a snapshot
//! only if the history lacks an entry.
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
    /// The last entry that the follower acknowledged as durable (`matchIndex` in the thesis). It includes the term, so
    /// that heartbeats can still name the entry after the leader has compacted it.
    matched: LogId,
    /// The next message continues after this index. It is `nextIndex - 1` in the thesis.
    sent: Index,
    /// The greatest value of `sent` so far.
    max_sent: Index,
    /// Counts how often `rewind` has moved `sent` back. Each `AppendEntries` carries this number, and a rejection
    /// echoes it.
    ///
    /// When one message is lost, the follower rejects all those behind it in the pipeline. The first rejection
    /// increments the number, so the leader recognizes the others as stale and retransmits only once.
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
    /// The last round of heartbeats that the follower confirmed.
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
        // Ignore a flush timer that has already expired. It means that the held-back entries could not be sent, for
        // example because too many bytes are unacknowledged. Only a response can change that, so returning a timeout of
        // zero would make the caller spin.
        let flush = self.until_flush.filter(|time| !time.is_zero());
        [self.next_probe(), flush].into_iter().flatten().min()
    }

    /// Returns the time until the next probe, an empty `AppendEntries` that checks whether earlier ones were lost.
    /// Returns `None` if the follower has acknowledged everything that was sent, or has lost entries.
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
                // The follower's last entry may be left over from another leader, so it counts only if this log has it.
                if node.log().known_id(durable.index) == Some(durable) {
                    self.acknowledge(node, durable.index, durable);
                }
            }
            // The follower lacks an entry that it has acknowledged, so its disk has lost data.
            //
            // Reordering cannot explain this, because the leader names an entry in a heartbeat only after the
            // acknowledgement has arrived. The one legitimate explanation would be that the follower has installed a
            // snapshot from a later leader. The check of `start` rules that out, because such a snapshot would
            // contradict this log.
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

    /// If the follower needs entries that are no longer in memory, returns the index after which to read them from the
    /// disk. Returns `None` while more than half of `max_inflight_bytes` is unacknowledged, because the caller reads
    /// about half of that limit at a time.
    pub(super) fn wants_entries_after(&self, node: &Node) -> Option<Index> {
        let is_compacted = self.sent < node.log().start().index;
        let has_capacity = self.inflights.bytes() <= node.config.max_inflight_bytes / 2;
        (self.state == State::Replicate && is_compacted && has_capacity).then_some(self.sent)
    }

    /// Sends entries that were read from old log segments on the disk, as far as they are committed and follow `sent`
    /// without a gap.
    ///
    /// The caller reads about as many bytes as `max_inflight_bytes` allows. All of them are sent, even if the last
    /// entry exceeds that limit, because an entry that was held back would have to be read from the disk a second time.
    pub(super) fn send_history(&mut self, node: &mut Node, to: MemberId, entries: &[LogEntry]) {
        let mut rest = entries;
        while self.state == State::Replicate {
            let compacted = node.log().compacted();
            let Some(previous) = compacted.id(self.sent) else { return };
            // Send only entries whose ids are known to be committed. The disk also holds entries that were later
            // overwritten, and the follower would commit such an entry on arrival, because the leader's commit index is
            // beyond it.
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
        // The entry before the next one to send is neither in memory nor on the disk, so only a snapshot helps.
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
        // Keep probing while a snapshot is needed. The follower may have more entries than the leader knows of, and if
        // it accepts the probe, replication resumes without the snapshot.
        Some(self.append_entries(node, previous.unwrap_or(log.start()), entries))
    }

    fn append_entries(&mut self, node: &Node, previous: LogId, entries: Vec<LogEntry>) -> Body {
        // Postpone the next probe for lost messages, because this message does the same job: the follower rejects it if
        // an earlier one was lost.
        self.until_probe = node.config.heartbeat_interval();
        self.sent_commit = node.commit();
        if self.sent == node.log().last().index {
            self.until_flush = None;
        }
        Body::AppendEntries { attempt: self.attempt, previous, entries, commit: node.commit() }
    }

    /// Sends a heartbeat. Unlike in the thesis, a heartbeat is not an empty `AppendEntries`. It does not depend on the
    /// entries in flight, so it may overtake them on a busy link.
    ///
    /// The heartbeat names the last acknowledged entry, so the follower can commit up to there
    /// regardless of the entries in flight.
    pub(super) fn send_heartbeat(&mut self, node: &mut Node, to: MemberId, round: Round) {
        self.sent_round = round;
        self.sent_commit = node.commit();
        node.send(to, Body::Heartbeat { round, matched: self.matched, commit: node.commit() });
    }

    /// Stops holding back entries and the commit index, so that they are sent at the end of this turn.
    pub(super) fn flush(&mut self) {
        self.until_flush = Some(Duration::ZERO);
    }

    /// Starts the flush timer if entries or a commit index remain unsent at the end of a turn, and stops it otherwise.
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

    /// Returns whether the follower has been sent committed entries without being told that they are committed.
    fn lacks_commit(&self, node: &Node) -> bool {
        self.state == State::Replicate && self.sent_commit < node.commit().min(self.sent)
    }

    /// Notes that the follower's log reaches `received` in memory, and `durable` on its disk (§3.5).
    fn acknowledge(&mut self, node: &Node, received: Index, durable: LogId) {
        // Ignore an acknowledgement of entries that the follower cannot have from this leader. The limit is the last
        // entry sent, or the commit index, because the follower may have received committed entries in a snapshot.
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

    /// Goes back to the last entry at which the two logs can agree, after the follower failed the consistency check.
    ///
    /// Going back one entry per rejection would take a round trip for each. Instead, the follower's `hint` and the
    /// leader's search both skip all entries that cannot match, which can be whole terms (§3.5).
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

    /// Goes back to probing at `index`, and treats all later entries as lost. It never goes back beyond `matched`,
    /// since the follower has acknowledged those entries.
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
        // An entry is never split, so the first entry may exceed the size limit for a message. If nothing is in flight,
        // it may exceed `available_bytes` too. Otherwise a very large entry could never be sent.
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

/// Returns the longest prefix of `entries` that is committed and follows `previous` without a gap.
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
