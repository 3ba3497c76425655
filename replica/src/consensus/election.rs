//! Elections.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::message::{Ballot, Body, VoteReply, VoteRequest};
use crate::consensus::{Consensus, Role};
use crate::entry::{HardState, Payload, Timestamp};
use crate::rules::Rule;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidate {
    ballot: Ballot,
    /// The term that the candidate would lead.
    term: u64,
    granted: BTreeSet<Pid>,
    /// The number of the write that makes its own vote durable.
    pub(super) own_vote: u64,
    /// How long it waits for the votes.
    pub(super) patience: Duration,
}

impl Consensus {
    /// Stands for election: first with a preliminary vote.
    pub(super) fn stand(&mut self) {
        if !self.is_voter() {
            return self.follow(self.state.term, None);
        }
        let ballot =
            if Rule::AskBeforeElection.is_off() { Ballot::Binding } else { Ballot::Preliminary };
        self.campaign(ballot, false);
    }

    /// Stands for election because the leader has asked for it.
    pub(super) fn stand_for_transfer(&mut self) {
        self.campaign(Ballot::Binding, true);
    }

    /// Lets a learner stand that has refused a candidate. The candidate counts it as a voter, by a promotion that
    /// a later leader has replaced. Then no voter may be able to win. The learner resigns after its first commit.
    fn stand_as_learner(&mut self) {
        let is_learner = !self.is_voter() && matches!(self.role, Role::Follower(_));
        if is_learner && !Rule::LearnerBreaksDeadlock.is_off() {
            self.campaign(Ballot::Preliminary, false);
        }
    }

    fn campaign(&mut self, ballot: Ballot, is_transfer: bool) {
        if !self.can_lead() {
            return self.follow(self.state.term, None);
        }
        let term = self.state.term + 1;
        if ballot == Ballot::Binding {
            self.set_state(HardState { term, vote: Some(self.me) });
        }
        self.leader = None;
        let patience = self.settings.election + self.random(self.settings.election);
        let own_vote = self.writes.next();
        let granted = BTreeSet::new();
        self.role = Role::Candidate(Candidate { ballot, term, granted, own_vote, patience });
        let last = self.log.last();
        let request = VoteRequest { ballot, term, last, is_transfer };
        let others = |pid: &Pid| *pid != self.me;
        let voters: Vec<Pid> = self.log.membership().voters().filter(others).collect();
        for voter in voters {
            self.send(voter, Body::VoteRequest(request));
        }
        self.count_own_vote();
    }

    fn can_lead(&self) -> bool {
        let is_member = self.log.membership().members.contains_key(&self.me);
        (is_member || self.is_voter()) && !self.is_disk_slow() && self.can_vote
    }

    fn is_voter(&self) -> bool {
        let changed = self.log.membership_index();
        // A removed server may be needed until its removal is committed.
        self.log.membership().is_voter(self.me)
            || self.commit < changed && self.log.membership_at(changed - 1).is_voter(self.me)
    }

    fn is_disk_slow(&self) -> bool {
        self.writes.stalled() >= self.settings.election
    }

    /// Answers a candidate. The vote depends only on the term and the log, not on the membership: this
    /// server may not know yet that the candidate has become a member.
    pub(super) fn answer_candidate(&mut self, candidate: Pid, request: VoteRequest) {
        let VoteRequest { ballot, term, last, is_transfer } = request;
        let is_protected = self.hears_leader() && !is_transfer && !Rule::ProtectLeader.is_off();
        let is_late = term < self.state.term + u64::from(ballot == Ballot::Preliminary);
        if !self.can_vote {
            return;
        }
        if is_protected || is_late {
            let reply = VoteReply { ballot, term, is_granted: false };
            return self.send(candidate, Body::VoteReply(reply));
        }
        let own = self.log.last();
        let is_up_to_date = if Rule::CompareTermsOfLastEntries.is_off() {
            last.index >= own.index
        } else {
            last >= own
        };
        if ballot == Ballot::Preliminary {
            if !is_up_to_date {
                self.stand_as_learner();
            }
            // A server that cannot write its vote would let the candidate begin term after term in vain.
            let can_write = !self.is_disk_slow() || Rule::PromiseOnlyWritableVotes.is_off();
            let reply = VoteReply { ballot, term, is_granted: is_up_to_date && can_write };
            return self.send(candidate, Body::VoteReply(reply));
        }
        if term > self.state.term {
            self.follow(term, None);
        }
        let is_free = self.state.vote.is_none_or(|vote| vote == candidate);
        let is_granted = is_up_to_date && (is_free || Rule::VoteOnce.is_off());
        let reply = Body::VoteReply(VoteReply { ballot, term, is_granted });
        if is_granted {
            self.set_state(HardState { term, vote: Some(candidate) });
            self.follow(term, None);
        }
        if Rule::VoteIsDurable.is_off() {
            self.send(candidate, reply);
        } else {
            self.send_after_write(candidate, reply);
        }
    }

    /// Returns whether this server leads, or has heard the leader recently.
    fn hears_leader(&self) -> bool {
        match &self.role {
            Role::Leader(_) => true,
            Role::Candidate(_) => false,
            Role::Follower(follower) => {
                self.leader.is_some() && follower.silence < self.settings.election
            }
        }
    }

    pub(super) fn count_vote(&mut self, voter: Pid, reply: VoteReply) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if (reply.ballot, reply.term) != (candidate.ballot, candidate.term) {
            return;
        }
        if reply.is_granted || Rule::CountGrantsOnly.is_off() {
            candidate.granted.insert(voter);
            return self.count_votes();
        }
        match reply.ballot {
            // The voter may just not have noticed yet that the leader is gone.
            Ballot::Preliminary => self.stand_within(self.settings.election / 4),
            // Several servers have stood at once. This must not happen again.
            Ballot::Binding => self.stand_within(self.settings.election),
        }
    }

    /// Stands for election after a random part of this time, unless it happens before.
    pub(super) fn stand_within(&mut self, limit: Duration) {
        let soon = self.random(limit);
        match &mut self.role {
            Role::Follower(follower) => follower.patience = follower.patience.min(soon),
            Role::Candidate(candidate) => candidate.patience = candidate.patience.min(soon),
            Role::Leader(_) => {}
        }
    }

    /// Counts this server's own vote. A binding vote counts once it is on the disk.
    pub(super) fn count_own_vote(&mut self) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        if candidate.ballot == Ballot::Preliminary || self.writes.has_ended(candidate.own_vote) {
            candidate.granted.insert(self.me);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let Role::Candidate(candidate) = &self.role else { return };
        let has_majority =
            self.log.membership().has_majority(|pid| candidate.granted.contains(&pid));
        // A leader must not forget its term: it could win the same term again.
        let has_voted = candidate.granted.contains(&self.me) || Rule::CandidateVotesFirst.is_off();
        if !has_majority || !has_voted {
            return;
        }
        match candidate.ballot {
            Ballot::Preliminary => self.campaign(Ballot::Binding, false),
            Ballot::Binding => self.lead(Payload::Empty, Timestamp::default()),
        }
    }

    pub(super) fn set_state(&mut self, state: HardState) {
        self.is_state_unwritten |= state != self.state;
        self.state = state;
    }
}
