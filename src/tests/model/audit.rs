//! Checks safety: the guarantees that the applications can observe.

use crate::event::Event;
use crate::rejection::Rejection;
use crate::report::Loss;
use crate::tests::model::scope::Side;
use crate::tests::model::threads::{Effects, Report};
use crate::threads::stop::ending::Ending;

/// The history of the envelopes. Each process of the sender numbers its envelopes from zero.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Audit {
    /// The current process of the sender: 0, or 1 after its restart.
    sender: usize,
    /// How many envelopes the sender's current process has accepted from its application.
    pub(super) pushed: u64,
    /// How many of the `pushed` envelopes have entered the inbox of any process of the receiver.
    delivered: u64,
    /// How many of the `pushed` envelopes are acknowledged.
    pub(super) acknowledged: u64,
    /// How many of the `pushed` envelopes the sender reported as undelivered when it ended.
    undelivered: u64,
    /// For each process of the sender, the number of the envelope that the receiver's current
    /// process expects next.
    expected: [u64; 2],
    pub(super) violation: Option<&'static str>,
}

impl Audit {
    /// Records `violation` if `holds` is `false`.
    pub(super) fn require(&mut self, holds: bool, violation: &'static str) {
        if !holds {
            self.violation = Some(violation);
        }
    }

    /// Records that the sender's application sends an envelope. Returns its id.
    pub(super) fn push(&mut self) -> i64 {
        self.pushed += 1;
        (self.sender as i64 + 1) << 32 | (self.pushed as i64 - 1)
    }

    /// Records and checks the effects of a turn.
    pub(super) fn observe(&mut self, side: Side, effects: &Effects) {
        for event in &effects.events {
            self.check_event(event);
        }
        for id in &effects.delivered {
            self.deliver(*id);
        }
        if side != Side::Sender {
            return;
        }
        let Some(unacknowledged) = effects.unacknowledged else { return };
        self.acknowledged = self.pushed - unacknowledged;
        self.require(self.acknowledged <= self.delivered, "acknowledged, but not delivered");
        if let Some(report) = &effects.report {
            self.check_report(report, unacknowledged);
        }
    }

    fn check_report(&mut self, report: &Report, unacknowledged: u64) {
        self.undelivered = report.undelivered;
        self.require(report.undelivered == unacknowledged, "the final report is wrong");
        let loss = Loss::Unacknowledged { peer: Side::Receiver.pid(), count: unacknowledged };
        self.require(report.losses.contains(&loss) == (unacknowledged > 0), "the losses are wrong");
        // The sender may end with unacknowledged envelopes in only two cases. Either the
        // application has dropped it or shut it down, or the sender has given up on a lost peer. In
        // this model, a peer can be lost only if it restarts and then never confirms that it hears
        // the sender.
        let stops = matches!(report.ending, Some(Ending::Drop | Ending::Shutdown));
        let may_give_up = stops || report.is_peer_unreached_since_start;
        self.require(unacknowledged == 0 || may_give_up, "gave up on a peer that is up");
    }

    /// Checks a turn of the sender: if the turn has marked an envelope as acknowledged, the
    /// receiver's current process must have received that envelope. A delivery to an earlier
    /// process is not enough.
    ///
    /// Call this before [`observe`](Self::observe), and only if all acknowledgements in that turn
    /// came from the receiver's current process.
    pub(super) fn check_acknowledged_by_current_receiver(&mut self, effects: &Effects) {
        let Some(unacknowledged) = effects.unacknowledged else { return };
        let limit = self.acknowledged.max(self.expected[self.sender]);
        self.require(self.pushed - unacknowledged <= limit, "acknowledged by the wrong process");
    }

    fn deliver(&mut self, id: i64) {
        let sender = (id >> 32) as usize - 1;
        let number = id as u64 & 0xffff;
        let expected = self.expected[sender];
        self.expected[sender] = number + 1;
        self.require(number >= expected, "delivered twice, or out of order");
        if sender == self.sender {
            self.require(number <= expected.max(self.acknowledged), "an envelope was skipped");
            self.delivered = self.delivered.max(number + 1);
        }
    }

    fn check_event(&mut self, event: &Event) {
        let is_drop = matches!(event, Event::Missed { .. } | Event::Returned { .. });
        self.require(!is_drop, "an envelope was dropped");
        // Other rejections are legitimate, such as that of a frame from an older process.
        if let Event::Rejected { reason: Rejection::FalseAcknowledgement(_), .. } = event {
            self.violation = Some("an acknowledgement was rejected");
        }
    }

    pub(super) fn restart(&mut self, side: Side) {
        match side {
            Side::Sender => {
                *self = Self { sender: 1, pushed: 0, delivered: 0, acknowledged: 0, ..*self };
            }
            Side::Receiver => self.expected = [0; 2],
        }
    }

    /// Whether every envelope is delivered and acknowledged, or was reported as undelivered.
    pub(super) fn is_complete(&self) -> bool {
        let settled = self.acknowledged + self.undelivered == self.pushed;
        settled && (self.delivered == self.pushed || self.undelivered > 0)
    }
}
