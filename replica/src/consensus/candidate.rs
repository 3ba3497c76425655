//! The votes that a candidate has collected.

use std::collections::BTreeSet;

use super::message::VoteKind;
use super::node::Node;
use crate::id::MemberId;

/// A candidate yields only this often per term, since its rival may be unable to win.
const MAX_YIELDS: u8 = 3;

/// A candidate within one term.
///
/// Unlike in etcd, votes for this term still count during the `PreVote` for the next one. This is safe because a
/// `PreVote` changes neither term nor log. So an election can succeed although it takes longer than the timeout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    /// The votes for this term, if this candidate has begun it.
    votes: Option<BTreeSet<MemberId>>,
    /// The promises for the next term, during a `PreVote`.
    pre_votes: Option<BTreeSet<MemberId>>,
    yields: u8,
}

impl Candidate {
    /// Begins to collect votes, with the candidate's own.
    pub(super) fn begin(&mut self, kind: VoteKind, own: MemberId) {
        *self.granted(kind) = Some(BTreeSet::from([own]));
    }

    pub(super) fn record(&mut self, kind: VoteKind, voter: MemberId) {
        if let Some(granted) = self.granted(kind) {
            granted.insert(voter);
        }
    }

    pub(super) fn is_in_pre_vote(&self) -> bool {
        self.pre_votes.is_some()
    }

    /// Abandons the `PreVote` for a rival. Returns whether it did.
    pub(super) fn try_yield(&mut self) -> bool {
        let yields = self.yields < MAX_YIELDS && self.pre_votes.take().is_some();
        self.yields += u8::from(yields);
        yields
    }

    /// Returns whether the candidate may lead. Its own vote must be durable, or it could win the same term twice.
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
    granted.is_some_and(|granted| node.log.membership().has_quorum(|id| granted.contains(&id)))
}
