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

/// How often per term a candidate abandons its `PreVote` in favour of a rival. There is a limit because the rival may
/// be unable to win, and could then keep this candidate from ever winning.
const MAX_YIELDS: u8 = 3;

/// A candidate within one term.
///
/// Unlike in etcd, votes for this term still count during the `PreVote` for the next one. This is
/// safe because a `PreVote` changes neither term nor log. As a result, an election can succeed even
/// if it takes longer than the timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    /// The members that voted for this candidate in the current term. `None` if the candidate has not started a real
    /// election in this term.
    votes: Option<BTreeSet<MemberId>>,
    /// The members that would vote for this candidate in the next term. `None` unless a `PreVote` is in progress.
    pre_votes: Option<BTreeSet<MemberId>>,
    /// How often this candidate has yielded to a rival. See `MAX_YIELDS`.
    yields: u8,
}

impl Candidate {
    /// Counts the candidate's own vote, and asks all other voters for theirs.
    ///
    /// Unlike in the thesis, the requests are sent while the candidate's own vote is still being written. If the
    /// candidate crashes at that point, it forgets the election, and after a restart may campaign in the same term
    /// again, possibly with a shorter log. Votes that were granted for the longer log must not count then. They cannot,
    /// because each response echoes the request's nonce, and the restarted process has a different nonce.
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

    /// Returns whether the candidate has won the election. Its own vote must be durable first. Otherwise it could lead,
    /// crash, forget the term, and win the same term a second time.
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
