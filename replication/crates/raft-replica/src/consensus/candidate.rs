//! The candidate's side of an election (§3.4 and §9.6).
//!
//! A candidate becomes leader only with the durable votes of a quorum, all granted in this term and for its present
//! log. The votes are kept in a set, so a duplicated response counts once. The candidate's own vote counts only if the
//! candidate is a voter (§4.2.2).

use std::collections::BTreeSet;
use std::sync::Arc;

use super::message::{Body, VoteKind};
use super::node::Node;
use crate::id::MemberId;

/// The maximum number of times per term that a candidate abandons its `PreVote` to let a rival candidate go first.
/// Without a limit, a rival that is unable to win could block this candidate forever.
const MAX_YIELDS: u8 = 3;

/// The state of a candidate in the current term.
///
/// If an election times out, the candidate starts a `PreVote` for the next term. Unlike in etcd, late votes for the
/// current term still count during that `PreVote`, so an election can succeed even if it takes longer than the timeout.
/// This is safe because a `PreVote` changes neither the term nor the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    /// The members that voted for this candidate in the current term. `None` if the candidate has not started a real
    /// election in this term.
    votes: Option<BTreeSet<MemberId>>,
    /// The members that would vote for this candidate in the next term. `None` unless a `PreVote` is in progress.
    pre_votes: Option<BTreeSet<MemberId>>,
    /// How many times this candidate has abandoned its `PreVote` to let a rival go first. Limited by `MAX_YIELDS`.
    yields: u8,
}

impl Candidate {
    /// Counts the candidate's own vote, and asks all other voters for theirs.
    ///
    /// Unlike in the thesis, the requests are sent while the candidate's own vote is still being written. If the
    /// candidate crashes before that write completes, it forgets the election, and may campaign in the same term again
    /// after the restart, possibly with a shorter log. Votes from the first campaign must not count in the second,
    /// because they were granted for the longer log. The nonce ensures this: each response echoes the request's nonce,
    /// and the restarted process has a different one.
    pub(super) fn request_votes(&mut self, node: &mut Node, kind: VoteKind) {
        *self.granted(kind) = Some(BTreeSet::from([node.id]));
        let last = node.log().last();
        let membership = Arc::clone(node.log().membership());
        for voter in membership.voters() {
            if voter != node.id {
                node.send(voter, Body::RequestVote { kind, last, nonce: node.nonce });
            }
        }
    }

    pub(super) fn record(&mut self, kind: VoteKind, voter: MemberId) {
        if let Some(granted) = self.granted(kind) {
            granted.insert(voter);
        }
    }

    pub(super) fn is_in_pre_vote(&self) -> bool {
        self.pre_votes.is_some()
    }

    pub(super) fn may_yield(&self) -> bool {
        self.is_in_pre_vote() && self.yields < MAX_YIELDS
    }

    /// Abandons the `PreVote`.
    pub(super) fn yield_to_rival(&mut self) {
        self.pre_votes = None;
        self.yields += 1;
    }

    /// Returns whether the candidate has won the election. Besides a quorum of votes, this requires that the
    /// candidate's own vote is durable. Otherwise the candidate could become leader, crash, forget the term, and win
    /// the same term a second time.
    pub(super) fn has_won(&self, node: &Node) -> bool {
        is_quorum(self.votes.as_ref(), node) && node.is_state_durable()
    }

    pub(super) fn has_won_pre_vote(&self, node: &Node) -> bool {
        is_quorum(self.pre_votes.as_ref(), node)
    }

    fn granted(&mut self, kind: VoteKind) -> &mut Option<BTreeSet<MemberId>> {
        if kind == VoteKind::PreVote { &mut self.pre_votes } else { &mut self.votes }
    }
}

fn is_quorum(granted: Option<&BTreeSet<MemberId>>, node: &Node) -> bool {
    let Some(granted) = granted else { return false };
    node.log().membership().has_quorum(|id| granted.contains(&id))
}
