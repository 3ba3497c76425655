//! Checks who votes, who campaigns, and who leads.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{ProcessId, Step};
use crate::consensus::{Body, Raft, VoteKind};
use crate::id::{Index, LogId, MemberId, Term};
use crate::tests::simulation::safety::contains;

/// The number of election timeouts without a quorum within which a leader must step down.
const MAX_SILENCE: u32 = 3;

#[derive(Default)]
pub(super) struct Elections {
    leaders: BTreeMap<Term, MemberId>,
    /// The candidate that each member voted for, by term.
    votes: BTreeMap<(Term, MemberId), MemberId>,
    campaigns: BTreeMap<(Term, ProcessId), Campaign>,
    /// The best log with which each process asked for a `PreVote`, by term.
    pre_vote_logs: BTreeMap<(Term, ProcessId), LogId>,
    /// The members that granted a `PreVote` to a process, by the term of the request.
    pre_votes: BTreeSet<(Term, ProcessId, MemberId)>,
    /// The members that were sent a `TimeoutNow`, by its term.
    successors: BTreeSet<(Term, MemberId)>,
    /// When each process last answered a heartbeat.
    heartbeats: BTreeMap<ProcessId, Duration>,
}

struct Campaign {
    /// The last entry that the candidate claimed in its request.
    last: LogId,
    voters: BTreeSet<MemberId>,
}

impl Elections {
    pub(super) fn check(&mut self, step: &Step) {
        let raft = step.raft;
        assert!(raft.term() >= step.before.term, "the term of {} goes back", raft.id());
        assert!(raft.term() >= raft.log().last().term, "{} is behind its log's term", raft.id());
        if is_bootstrapping(raft) {
            assert!(step.sent.is_empty(), "{} leads a term that it can still forget", raft.id());
        }
        self.check_messages(step);
        if step.keeps_leading() {
            check_contact(step);
        } else if raft.is_leader() {
            self.check_victory(step);
        } else if raft.leader().is_some() && raft.log().last().index > Index(0) {
            // A member with an empty log may still follow the leader of an abandoned bootstrap.
            let leader = self.leaders.get(&raft.term()).copied();
            assert_eq!(raft.leader(), leader, "{} follows a false leader", raft.id());
        }
    }

    fn check_messages(&mut self, step: &Step) {
        let sender = step.raft.id();
        for &(to, message) in &step.sent {
            match message.body {
                Body::RequestVote { kind: VoteKind::PreVote, last, .. } => {
                    let best = self.pre_vote_logs.entry((message.term, step.process)).or_default();
                    *best = last.max(*best);
                }
                Body::RequestVote { kind, last, .. } => {
                    self.check_campaign(step, message.term, kind, last);
                }
                Body::RequestVoteResponse { kind, term, nonce, is_granted: true } => {
                    let candidate = ProcessId(nonce.0);
                    if kind == VoteKind::PreVote {
                        self.check_loyalty(step);
                        self.check_pre_vote_log(step, term, candidate);
                        self.pre_votes.insert((term, candidate, sender));
                    } else {
                        self.check_single_vote(term, sender, to);
                        self.check_election_restriction(step, term, candidate);
                    }
                }
                Body::HeartbeatResponse { .. } => {
                    self.heartbeats.insert(step.process, step.own_time);
                }
                Body::TimeoutNow => {
                    self.successors.insert((message.term, to));
                    self.leaders.entry(message.term).or_insert(sender);
                }
                // A leader can win and lose its term within one step.
                Body::AppendEntries { .. } => {
                    self.leaders.entry(message.term).or_insert(sender);
                }
                _ => {}
            }
        }
    }

    /// A member begins a term only if a quorum or the leader agreed (Ongaro's thesis, §9.6 and
    /// §3.10).
    fn check_campaign(&mut self, step: &Step, term: Term, kind: VoteKind, last: LogId) {
        let candidate = step.raft.id();
        if kind == VoteKind::Transfer {
            let is_asked = self.successors.contains(&(Term(term.0 - 1), candidate));
            assert!(is_asked, "no leader has asked {candidate} to begin term {term}");
        } else if step.raft.log().last() == last {
            let agrees = |voter| {
                voter == candidate
                    || self.pre_votes.contains(&(Term(term.0 - 1), step.process, voter))
            };
            assert!(step.has_quorum(agrees), "{candidate} begins term {term} without a PreVote");
        }
        let campaign = Campaign { last, voters: BTreeSet::new() };
        self.campaigns.entry((term, step.process)).or_insert(campaign);
    }

    /// A member that hears its leader grants no `PreVote` (Ongaro's thesis, §4.2.3).
    fn check_loyalty(&self, step: &Step) {
        let raft = step.raft;
        // Otherwise the member may have lost its leader, and found it again within the step.
        let only_votes = raft.log().last() == step.before.last
            && step.sent.iter().all(|(_, it)| matches!(it.body, Body::RequestVoteResponse { .. }));
        let keeps_leader = raft.leader().is_some() && raft.leader() == step.before.leader;
        let heartbeat = self.heartbeats.get(&step.process);
        let is_recent = heartbeat.is_some_and(|at| step.own_time - *at < step.election_timeout);
        let hears_leader = step.keeps_leading() || (only_votes && keeps_leader && is_recent);
        assert!(!hears_leader, "{} grants a PreVote although it hears its leader", raft.id());
    }

    /// A member grants a `PreVote` only to a log that it would vote for.
    fn check_pre_vote_log(&self, step: &Step, term: Term, candidate: ProcessId) {
        let Some(&best) = self.pre_vote_logs.get(&(term, candidate)) else { return };
        let last = step.raft.log().last();
        let has_changed = last != step.before.last || step.raft.term() != step.before.term;
        assert!(has_changed || last <= best, "{} grants a PreVote to an older log", step.raft.id());
    }

    fn check_single_vote(&mut self, term: Term, voter: MemberId, candidate: MemberId) {
        let first = *self.votes.entry((term, voter)).or_insert(candidate);
        assert_eq!(first, candidate, "{voter} votes twice in term {term}");
    }

    /// A voter's log is not ahead of its candidate's (Ongaro's thesis, §3.6.1).
    fn check_election_restriction(&mut self, step: &Step, term: Term, candidate: ProcessId) {
        // The candidate of an abandoned bootstrap campaigned before the checks began.
        let Some(campaign) = self.campaigns.get_mut(&(term, candidate)) else { return };
        let voter = step.raft.id();
        campaign.voters.insert(voter);
        // While the disk writes the vote, a leader or a snapshot can change the log.
        let log = step.raft.log();
        let has_leader = step.raft.term() > term || self.leaders.contains_key(&term);
        if !has_leader && log.last() != log.start() {
            assert!(log.last() <= campaign.last, "{voter} votes for an older log in term {term}");
        }
    }

    /// A quorum voted for this process, in this term, and for this log.
    fn check_victory(&mut self, step: &Step) {
        let leader = step.raft.id();
        let term = step.raft.term();
        self.leaders.insert(term, leader);
        if is_bootstrapping(step.raft) {
            return;
        }
        self.check_single_vote(term, leader, leader);
        let log = step.raft.log();
        let campaign = self.campaigns.get(&(term, step.process));
        let has_voted = |id| id == leader || campaign.is_some_and(|it| it.voters.contains(&id));
        let is_elected = log.membership().has_quorum(has_voted);
        assert!(is_elected, "{leader} leads term {term} without the votes of a quorum");
        let has_log = campaign.is_none_or(|campaign| contains(log, campaign.last));
        assert!(has_log, "{leader} has won term {term} with an entry that it lacks");
    }
}

/// A leader that no quorum answers steps down (Ongaro's thesis, §6.2).
fn check_contact(step: &Step) {
    let raft = step.raft;
    let limit = MAX_SILENCE * step.election_timeout;
    let answers = |member| {
        member == raft.id()
            || raft.progress().any(|(id, it)| id == member && it.since_last_contact() < limit)
    };
    assert!(step.has_quorum(answers), "{} keeps leading without a quorum", raft.id());
}

fn is_bootstrapping(raft: &Raft) -> bool {
    raft.is_leader() && raft.durable() == Index(0)
}
