//! Notices credits that are stuck in the server's outbox.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::id::Pid;
use crate::message::Envelope;
use crate::time::Time;

/// The server's outbox counts as blocked once a credit message has waited in it for this long.
const BLOCKED_AFTER: Duration = Duration::from_millis(10);

/// Tracks the credit messages (`ControlMessage::Credit`) that wait in the server's outbox.
///
/// Credits normally share that outbox with the application's messages. A separate outbox would
/// halve the throughput of large messages, because a busy link switches to smaller frames whenever
/// a second outbox sends over it.
///
/// But a message to one slow peer blocks the whole shared outbox, including the credits for all
/// other peers. In that case, the relay sends a copy of each blocked credit through the peer's
/// separate outbox in `JobRelay::status_outboxes`.
#[derive(Default)]
pub(super) struct QueuedCredits {
    /// How many envelopes have ever entered the outbox. The *position* of an envelope is the value
    /// of this counter just after it entered.
    entered: u64,
    /// The position of each credit and the time at which it entered the outbox, oldest first.
    entries: VecDeque<(u64, Time)>,
    /// For each peer, the newest credit message that waits in the server's outbox. The relay
    /// resends it through `JobRelay::status_outboxes` if the server's outbox is blocked. The entry
    /// is then removed, so that the credit is resent only once.
    newest: BTreeMap<Pid, QueuedCredit>,
}

struct QueuedCredit {
    position: u64,
    credit: Envelope,
}

impl QueuedCredits {
    /// Records that a message of the application has entered the outbox.
    pub(super) fn handle_message(&mut self) {
        self.entered += 1;
    }

    /// Records that a credit has entered the outbox.
    pub(super) fn handle_credit(&mut self, peer: Pid, credit: Envelope, now: Time) {
        self.entered += 1;
        self.entries.push_back((self.entered, now));
        self.newest.insert(peer, QueuedCredit { position: self.entered, credit });
    }

    /// Records that only `remaining` envelopes are left in the outbox.
    pub(super) fn handle_progress(&mut self, remaining: usize) {
        let taken = self.entered - remaining as u64;
        let count = self.entries.partition_point(|&(position, _)| position <= taken);
        self.entries.drain(..count);
        self.newest.retain(|_, queued| queued.position > taken);
    }

    pub(super) fn handle_repeated(&mut self, peer: Pid) {
        self.newest.remove(&peer);
    }

    /// Returns whether the outbox holds a credit that the relay would have to resend if the outbox
    /// is blocked.
    pub(super) fn are_pending(&self) -> bool {
        !self.newest.is_empty()
    }

    /// Returns the credit messages to resend because the server's outbox is blocked: the newest one
    /// for each peer. The list is empty unless a credit has waited there for `BLOCKED_AFTER`.
    pub(super) fn blocked(&self, now: Time) -> Vec<(Pid, Envelope)> {
        let is_blocked =
            self.entries.front().is_some_and(|&(_, since)| now - since >= BLOCKED_AFTER);
        if !is_blocked {
            return Vec::new();
        }
        self.newest.iter().map(|(&peer, queued)| (peer, queued.credit.clone())).collect()
    }
}
