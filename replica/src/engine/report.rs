//! What the engine tells people.

use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::{Engine, Exclusion};
use crate::membership::Membership;
use crate::status::{PeerStatus, Problem, Role, Status};

/// Work that has not moved for this time is a problem.
pub(super) const STALLED: Duration = Duration::from_secs(1);

/// For how long each stage of a command has not moved although it has work.
#[derive(Debug, Default)]
pub(super) struct Stalls {
    commit: Stall,
    apply: Stall,
}

#[derive(Debug, Default)]
struct Stall {
    /// Where the stage waits, or `None` if it has no work.
    at: Option<u64>,
    time: Duration,
}

impl Stall {
    fn advance(&mut self, elapsed: Duration, at: Option<u64>) {
        self.time =
            if at.is_some() && at == self.at { self.time + elapsed } else { Duration::ZERO };
        self.at = at;
    }
}

impl Engine {
    pub(crate) fn status(&self) -> Status {
        let peer = |(pid, peer): (Pid, &crate::consensus::Progress)| PeerStatus {
            pid,
            durable: peer.matched,
            silence: peer.silence,
            gets_snapshot: peer.is_in_snapshot(),
        };
        let peers: Vec<PeerStatus> = self.consensus.progress().map(peer).collect();
        let role = if self.cluster.is_none() { Role::Newcomer } else { self.consensus.role() };
        Status {
            role,
            leader: self.consensus.leader(),
            term: self.consensus.term(),
            committed: self.consensus.commit(),
            applied: self.applied,
            snapshot: self.snapshot.map_or(0, |(snapshot, _)| snapshot.index),
            pending: self.proposals.pending(),
            adding: self.consensus.log().membership().missing_voters(),
            differing: self.differing(),
            problem: self.own_problem().or_else(|| self.cluster_problem()),
            peers,
        }
    }

    pub(super) fn advance_stalls(&mut self, elapsed: Duration) {
        let commit = self.consensus.commit();
        let waits = commit < self.consensus.log().last().index || self.proposals.pending() > 0;
        self.stalls.commit.advance(elapsed, waits.then_some(commit));
        self.stalls.apply.advance(elapsed, (self.applied < self.handed).then_some(self.applied));
    }

    pub(super) fn is_commit_stalled(&self) -> bool {
        self.stalls.commit.time >= STALLED
    }

    /// Returns what is wrong with this server itself.
    fn own_problem(&self) -> Option<Problem> {
        if self.consensus.disk_stalled() >= STALLED {
            Some(Problem::DiskStalled)
        } else if self.recovery.is_some() {
            Some(Problem::LostEntries)
        } else if self.stalls.apply.time >= STALLED {
            Some(if self.is_restoring() {
                Problem::Restoring
            } else {
                Problem::StateMachineStalled
            })
        } else {
            self.is_snapshot_overdue().then_some(Problem::SnapshotOverdue)
        }
    }

    /// Returns what this server lacks from the others.
    fn cluster_problem(&self) -> Option<Problem> {
        if let Some(newcomer) = &self.newcomer {
            let (missing, disagreeing) = (newcomer.missing(), newcomer.disagreeing());
            return Some(match (missing.is_empty(), disagreeing.is_empty()) {
                (false, _) => Problem::Missing(missing),
                (true, false) => Problem::OtherConfiguration(disagreeing),
                (true, true) => Problem::NotMember,
            });
        }
        match self.consensus.leader() {
            None => Some(self.why_no_leader()),
            Some(_) if !self.is_commit_stalled() => None,
            Some(leader) if leader != self.me.pid => Some(Problem::LeaderStalled(leader)),
            Some(_) => {
                let log = self.consensus.log();
                let voters =
                    self.consensus.progress().filter(|(pid, _)| log.membership().is_voter(*pid));
                let behind = voters.filter(|(_, peer)| peer.matched < log.last().index);
                Some(Problem::NoMajority(behind.map(|(pid, _)| pid).collect()))
            }
        }
    }

    fn why_no_leader(&self) -> Problem {
        let membership = self.consensus.log().membership();
        let reaches = |pid| pid == self.me.pid || self.routes.reaches(pid);
        if !self.strangers.is_empty() {
            Problem::OtherCluster(self.strangers.iter().copied().collect())
        } else if membership.members.is_empty() || membership.has_majority(reaches) {
            Problem::NoLeader
        } else {
            Problem::Unreachable(membership.voters().filter(|pid| !reaches(*pid)).collect())
        }
    }

    /// Returns the members according to the committed entries.
    pub(crate) fn members(&self) -> &Arc<Membership> {
        self.consensus.log().membership_at(self.consensus.commit())
    }

    /// Returns why this server does not belong to its cluster any more.
    pub(crate) fn exclusion(&self) -> Option<Exclusion> {
        self.exclusion
    }
}
