//! Notices work that does not move, and names the problem.

use std::io::{self, ErrorKind};
use std::time::Duration;

use raft_cluster::Pid;

use super::apply_queue::ApplyQueue;
use super::routing::Router;
use super::settings::Settings;
use super::snapshots::Snapshots;
use super::space::{Space, Work};
use crate::consensus::Raft;
use crate::event::Event;
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Fault, PeerFault, Problem};

/// For how many election timeouts a follower waits for a snapshot while the cluster works without it.
const MAX_SNAPSHOT_WAIT: u32 = 120;

#[derive(Debug, Default)]
pub(super) struct Problems {
    settings: Settings,
    commit: Stall,
    apply: Stall,
    snapshot: Stall,
    /// How long the snapshot may stall at present.
    snapshot_limit: Duration,
    /// Why the log cannot be written at present.
    write_error: Option<String>,
    /// This follower has dropped entries, and its log still has no room for them.
    lacks_entries: bool,
}

/// Measures how long a stage has not moved although it has work.
#[derive(Debug, Default)]
struct Stall {
    /// Where the stage waits, or `None` if it has no work.
    at: Option<u64>,
    time: Duration,
}

impl Stall {
    fn tick(&mut self, elapsed: Duration, at: Option<u64>) {
        if at.is_some() && at == self.at {
            self.time += elapsed;
        } else {
            self.time = Duration::ZERO;
        }
        self.at = at;
    }
}

impl Problems {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, snapshot_limit: Duration::MAX, ..Self::default() }
    }

    /// Lets time pass. `pending` commands of this process are not committed.
    pub(super) fn tick(
        &mut self,
        elapsed: Duration,
        raft: &Raft,
        applying: &ApplyQueue,
        snapshots: &Snapshots,
        space: &Space,
        pending: usize,
    ) {
        let commit = raft.commit();
        let applied = applying.applied();
        let is_commit_awaited = commit < raft.log().last().index || pending > 0;
        self.commit.tick(elapsed, is_commit_awaited.then_some(commit.0));
        self.apply.tick(elapsed, (applied < commit).then_some(applied.0));
        // A server that is low on space has a warning instead.
        let is_snapshot_awaited =
            !space.is_short() && (space.awaits_snapshot() || snapshots.are_awaited(raft));
        self.snapshot.tick(elapsed, is_snapshot_awaited.then(|| snapshots.completed_reads()));
        let pressure = space.pressure(snapshots.compaction(), raft);
        if pressure.admits(Work::Replication) {
            self.lacks_entries = false;
        }
        let do_commands_wait =
            !pressure.admits(Work::Commands) || self.is_stalled(self.commit.time);
        self.snapshot_limit = if do_commands_wait {
            self.settings.peer_timeout()
        } else {
            self.settings.election_timeouts(MAX_SNAPSHOT_WAIT)
        };
    }

    pub(super) fn handle_entries_dropped(&mut self) {
        self.lacks_entries = true;
    }

    pub(super) fn has_write_error(&self) -> bool {
        self.write_error.is_some()
    }

    pub(super) fn handle_written(&mut self) {
        self.write_error = None;
    }

    /// Returns an event for the first error in a row.
    pub(super) fn handle_write_error(&mut self, error: &io::Error) -> Option<Event> {
        let cause = error.to_string();
        let is_first = self.write_error.is_none();
        self.write_error = Some(cause.clone());
        if !is_first {
            return None;
        }
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Event::DiskFull(cause)),
            _ => Some(Event::WriteFailed(cause)),
        }
    }

    /// Returns a problem of this server's own disk, log or state machine.
    pub(super) fn own_problem(
        &self,
        raft: &Raft,
        applying: &ApplyQueue,
        snapshots: &Snapshots,
        space: &Space,
    ) -> Option<Problem> {
        let is_apply_stalled = self.is_stalled(self.apply.time);
        if let Some(error) = &self.write_error {
            Some(Problem::WriteFailed(error.clone()))
        } else if self.is_stalled(raft.disk_stalled_for()) {
            Some(Problem::DiskStalled)
        } else if let Some(cause) = snapshots.damage() {
            Some(Problem::SnapshotDamaged(cause.to_owned()))
        } else if is_apply_stalled && applying.is_loading_snapshot() {
            Some(Problem::LoadingSnapshot)
        } else if is_apply_stalled {
            Some(Problem::StateMachineStalled)
        } else if self.lacks_entries && space.is_short() {
            Some(Problem::LogExhausted)
        } else {
            // A failed snapshot is a warning with its own cause, since it often hits all servers.
            let is_slow = self.is_snapshot_overdue() && !snapshots.are_failing();
            is_slow.then_some(Problem::SnapshotOverdue)
        }
    }

    /// Returns what this member lacks from the others.
    pub(super) fn cluster_problem(
        &self,
        raft: &Raft,
        router: &Router,
        faults: &[Fault],
    ) -> Option<Problem> {
        let membership = raft.log().membership();
        let Some(leader) = router.leader(raft) else {
            return Some(without_leader(membership, router, faults));
        };
        if membership.awaits_voters {
            return Some(Problem::AwaitingVoters(membership.missing_voters().collect()));
        }
        if !self.is_stalled(self.commit.time) {
            return None;
        }
        if !raft.is_leader() {
            return Some(Problem::LeaderStalled(leader));
        }
        let voters = raft.progress().filter(|(id, _)| membership.is_voter(*id));
        let behind = voters.filter(|(_, peer)| peer.matched() < raft.log().last().index);
        Some(Problem::NoMajority(membership.pids(behind.map(|(id, _)| id))))
    }

    pub(super) fn is_snapshot_overdue(&self) -> bool {
        self.snapshot.time >= self.snapshot_limit
    }

    fn is_stalled(&self, time: Duration) -> bool {
        time >= self.settings.peer_timeout()
    }
}

/// Names the cause why there is no leader.
fn without_leader(membership: &Membership, router: &Router, faults: &[Fault]) -> Problem {
    let is_lost = |id: &MemberId| {
        faults.contains(&Fault::Peer(membership.members[id].pid, PeerFault::LostData))
    };
    let lost = membership.pids(membership.voters().filter(is_lost));
    if !lost.is_empty() && !membership.has_quorum(|id| !is_lost(&id)) {
        return Problem::MajorityLost(lost);
    }
    if membership.members.is_empty() || membership.has_quorum(|id| router.reaches_member(id)) {
        return Problem::NoLeader;
    }
    let voters = membership.voters().filter(|id| !router.reaches_member(*id));
    unreachable(membership.pids(voters), faults)
}

/// Names the cause why these voters cannot be reached.
fn unreachable(voters: Vec<Pid>, faults: &[Fault]) -> Problem {
    let fails_handshake = |pid: &Pid| faults.contains(&Fault::Peer(*pid, PeerFault::Handshake));
    let rejected: Vec<Pid> = voters.iter().copied().filter(fails_handshake).collect();
    // A handshake also fails if the peer rejects the key of this server.
    if !rejected.is_empty() && faults.contains(&Fault::UnlistedKey) {
        Problem::UnknownKeys(rejected)
    } else {
        Problem::Unreachable(voters)
    }
}
