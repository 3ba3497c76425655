//! Checks what the applications observe.

use std::collections::BTreeMap;

use crate::event::{Event, Rejection};
use crate::message::Envelope;

/// The history of the envelopes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Audit {
    /// How many envelopes the current sender has accepted.
    pub(super) pushed: u64,
    /// How many of them the peer has acknowledged.
    pub(super) acknowledged: u64,
    /// How many of them the sender reported as undelivered when it ended.
    pub(super) reported: u64,
    /// The last envelope of each sending process that entered the inbox of the current receiver.
    entered: BTreeMap<u64, u64>,
    /// The current sender's first envelope that has entered no inbox yet.
    pub(super) fresh: u64,
    pub(super) verdict: Verdict,
}

/// The promise that was broken, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Verdict {
    Fine,
    /// An envelope entered twice, or after a later one.
    Disorder,
    /// An envelope was skipped that no receiver had acknowledged, or was acknowledged without
    /// entering an inbox.
    Loss,
    /// An envelope was dropped without a reason.
    Returned,
    /// An acknowledgement was rejected as false.
    FalseAcknowledgement,
    /// Envelopes that may be lost were not resent immediately.
    NotSentAgain,
    /// The output thread does not learn what the input thread knows.
    NewsWithheld,
    /// The sender's report does not match what its peer has not acknowledged.
    FalseReport,
}

impl Audit {
    pub(super) fn new() -> Self {
        Self {
            pushed: 0,
            acknowledged: 0,
            reported: 0,
            entered: BTreeMap::new(),
            fresh: 0,
            verdict: Verdict::Fine,
        }
    }

    /// Records that the sender's application sends an envelope. Returns its id.
    pub(super) fn push(&mut self, sender: u64) -> i64 {
        self.pushed += 1;
        i64::try_from(sender << 32 | (self.pushed - 1)).unwrap()
    }

    /// Records that an envelope enters the receiver's inbox.
    pub(super) fn enter(&mut self, envelope: &Envelope, sender: u64) {
        let id = u64::try_from(envelope.msg_id).unwrap();
        let (writer, number) = (id >> 32, id & 0xffff);
        let next = self.entered.get(&writer).map_or(0, |last| last + 1);
        if number < next {
            self.verdict = Verdict::Disorder;
        } else if writer == sender && number > next && number > self.acknowledged {
            self.verdict = Verdict::Loss;
        }
        if writer == sender {
            self.fresh = self.fresh.max(number + 1);
        }
        self.entered.insert(writer, number);
    }

    /// Records how many envelopes of the sender are acknowledged. `is_current` is `true` if only the
    /// current receiver has sent acknowledgements since the last call.
    pub(super) fn acknowledge(&mut self, acknowledged: u64, sender: u64, is_current: bool) {
        let entered = self.entered.get(&sender).map_or(0, |last| last + 1);
        if is_current && acknowledged > self.acknowledged.max(entered) {
            self.verdict = Verdict::Loss;
        }
        self.acknowledged = acknowledged;
    }

    /// Records that the sender has ended with this many undelivered envelopes.
    pub(super) fn report(&mut self, undelivered: u64) {
        self.reported = undelivered;
        if self.acknowledged + undelivered != self.pushed {
            self.verdict = Verdict::FalseReport;
        }
    }

    pub(super) fn note(&mut self, event: &Event) {
        match event {
            Event::Missed { .. } | Event::Undeliverable { .. } => self.verdict = Verdict::Returned,
            Event::Rejected { reason: Rejection::FalseAcknowledgement(_), .. } => {
                self.verdict = Verdict::FalseAcknowledgement;
            }
            // A frame of an older process may be rejected with an event, which changes nothing.
            _ => {}
        }
    }

    /// Records that the sender has restarted.
    pub(super) fn restart_sender(&mut self) {
        self.pushed = 0;
        self.acknowledged = 0;
        self.fresh = 0;
    }

    /// Records that the receiver has restarted.
    pub(super) fn restart_receiver(&mut self) {
        self.entered.clear();
    }

    /// Whether every envelope has entered an inbox and is acknowledged, or was reported.
    pub(super) fn is_complete(&self) -> bool {
        let settled = self.acknowledged + self.reported == self.pushed;
        settled && (self.fresh == self.pushed || self.reported > 0)
    }
}
