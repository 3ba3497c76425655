//! The voter's side of an election (§3.4 and §3.6.1).
//!
//! A member votes for at most one candidate per term, and only for one whose log is at least as up to date as its own.
//! A granted vote is sent only once it is durable, so a member cannot forget it in a crash and vote again in the same
//! term. Refusing a vote is always safe.
//!
//! A member answers a candidate even if it does not consider itself a voter, because its log may lack the entry that
//! made it one (§4.1).

use super::message::{Body, Nonce, VoteKind};
use super::node::Node;
use crate::id::{LogId, MemberId, Term};

#[derive(Clone, Copy, Debug)]
pub(super) struct VoteRequest {
    pub candidate: MemberId,
    pub term: Term,
    pub kind: VoteKind,
    /// The candidate's last entry.
    pub last: LogId,
    pub nonce: Nonce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VoteDecision {
    NewVote,
    RepeatedVote,
    Refusal,
}

impl VoteRequest {
    /// Grants or refuses the vote of the current term (§3.4).
    pub(super) fn answer(&self, node: &mut Node) -> VoteDecision {
        assert_eq!(self.term, node.term(), "a member votes only in its current term");
        if !self.is_up_to_date(node) {
            self.refuse(node);
            return VoteDecision::Refusal;
        }
        match node.vote() {
            None => {
                node.vote_for(self.candidate);
                node.send_after_write(self.candidate, self.grant());
                VoteDecision::NewVote
            }
            // This member has already voted for this candidate, and the response may have been lost. Grant the vote
            // again, but only if the vote is durable. If it is not durable yet, the original response has not been
            // sent, and will go out when the write completes.
            Some(vote) if vote == self.candidate && node.is_state_durable() => {
                node.send(self.candidate, self.grant());
                VoteDecision::RepeatedVote
            }
            Some(_) => {
                self.refuse(node);
                VoteDecision::Refusal
            }
        }
    }

    /// Returns whether the candidate passes the election restriction (§3.6.1).
    ///
    /// The candidate passes if its log is at least as up to date as this member's. The log whose last entry has the
    /// later term is more up to date, and if the terms are equal, the longer log is more up to date. A committed entry
    /// is stored on a quorum, so a candidate that lacks that entry cannot collect a quorum of votes.
    pub(super) fn is_up_to_date(&self, node: &Node) -> bool {
        self.last >= node.log().last()
    }

    /// Returns whether this member should let the candidate go first when both campaign at once. The more up-to-date
    /// log has priority, and the greater member id breaks a tie.
    pub(super) fn outranks(&self, node: &Node) -> bool {
        let by_log = self.last.cmp(&node.log().last());
        let by_id = self.candidate.cmp(&node.id);
        by_log.then(by_id).is_gt()
    }

    /// Grants a `PreVote`. Unlike a real vote, a `PreVote` is not a promise, so nothing has to be written to the disk
    /// first (§9.6).
    pub(super) fn grant_pre_vote(&self, node: &mut Node) {
        assert_eq!(self.kind, VoteKind::PreVote, "a real vote must be durable");
        node.send(self.candidate, self.grant());
    }

    pub(super) fn refuse(&self, node: &mut Node) {
        let Self { candidate, kind, term, nonce, .. } = *self;
        node.send(candidate, Body::RequestVoteResponse { kind, term, nonce, is_granted: false });
    }

    fn grant(&self) -> Body {
        let Self { kind, term, nonce, .. } = *self;
        Body::RequestVoteResponse { kind, term, nonce, is_granted: true }
    }
}
