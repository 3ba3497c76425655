//! A server whose disk has lost entries that it had acknowledged.
//!
//! Others may have counted on these entries. So the server takes no part in elections until it has all
//! entries that the leader had when it learned of the loss.

use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::Engine;
use crate::engine::jobs::LogJob;
use crate::engine::packet::Content;
use crate::entry::Position;

/// How often a server tells the leader of its loss until the leader answers.
const REPEAT: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub(super) struct Recovery {
    /// The start number of this process. An answer to an earlier process is about an earlier loss.
    start: u64,
    /// The last entry of the leader that has answered. It has the leader's term.
    answer: Option<Position>,
    next_request: Duration,
}

impl Recovery {
    pub(super) fn new(start: u64) -> Self {
        Self { start, answer: None, next_request: Duration::ZERO }
    }
}

impl Engine {
    pub(super) fn advance_recovery(&mut self, elapsed: Duration) {
        if let Some(recovery) = &mut self.recovery {
            recovery.next_request = recovery.next_request.saturating_sub(elapsed);
        }
    }

    /// Tells the leader of a loss, or ends the recovery if all entries are back.
    pub(super) fn recover(&mut self) {
        let Some(recovery) = &mut self.recovery else { return };
        let answer = recovery.answer.filter(|last| last.term == self.consensus.term());
        let is_due = answer.is_none() && recovery.next_request.is_zero();
        if let Some(leader) = self.consensus.leader().filter(|_| is_due) {
            recovery.next_request = REPEAT;
            let start = recovery.start;
            return self.send(leader, Content::Lost { start });
        }
        if answer.is_some_and(|last| self.consensus.has_on_disk(last)) {
            self.recovery = None;
            self.consensus.allow_votes(true);
            self.output.log.push(LogJob::EndLoss);
            // The disk learns of this with the next batch.
            self.consensus.force_write();
        }
    }

    /// Answers a server that has lost entries. The next heartbeat notices which ones, and the consensus sends
    /// them again.
    pub(super) fn answer_loss(&mut self, pid: Pid, start: u64) {
        if self.consensus.is_leader() {
            let last = self.consensus.log().last();
            self.send(pid, Content::Regain { start, last });
        }
    }

    pub(super) fn take_answer(&mut self, start: u64, last: Position) {
        if let Some(recovery) = self.recovery.as_mut().filter(|recovery| recovery.start == start) {
            recovery.answer = Some(last);
        }
    }
}
