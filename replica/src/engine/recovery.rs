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
use crate::rules::Rule;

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
    /// Returns whether this server may vote and campaign. While it catches up, its log can list a
    /// former server with the same pid.
    pub(super) fn can_vote(&self) -> bool {
        let (log, pid) = (self.consensus.log(), &self.me.pid);
        let changed = log.membership_index();
        let previous = (self.consensus.commit() < changed).then(|| log.membership_at(changed - 1));
        let member = log.membership().members.get(pid).or_else(|| previous?.members.get(pid));
        member.is_none_or(|member| member.disk == self.me.disk)
            && (self.recovery.is_none() || Rule::NoVoteAfterLoss.is_off())
    }

    /// Returns whether this server may have lost its term. It could follow a deposed leader then.
    pub(super) fn doubts_term(&self) -> bool {
        let is_ahead = |last: Position| last.term > self.consensus.term();
        self.recovery.as_ref().is_some_and(|recovery| recovery.answer.is_none_or(is_ahead))
    }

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
            self.output.log.push(LogJob::EndLoss);
            // The disk learns of this with the next batch.
            self.consensus.force_write();
        }
    }

    /// Answers a server that has lost entries. The next heartbeat notices which ones, and the consensus sends
    /// them again.
    pub(super) fn answer_loss(&mut self, pid: Pid, start: u64) {
        // The server acknowledges nothing yet, so a read confirms this leader without it.
        let Some(&(_, read)) = self.losses.get(&pid).filter(|loss| loss.0 == start) else {
            self.losses.insert(pid, (start, self.consensus.begin_read()));
            return;
        };
        if self.consensus.is_leader() && self.consensus.answered_read().0 >= read {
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
