//! Detects stalled work, and reports it as a problem.

use std::io;
use std::time::Duration;

use raft_cluster::Pid;

use super::apply_queue::ApplyQueue;
use super::faults::{ConnectivityFault, PeerFault};
use super::routing::Router;
use super::settings::Settings;
use super::snapshots::SnapshotCoordinator;
use super::space::{Space, Work};
use crate::consensus::Raft;
use crate::id::MemberId;
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind, list};

/// How long a follower waits for a snapshot while the cluster works without it, in election timeouts.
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
    /// This follower dropped entries, and its log is still too full to take them.
    lacks_entries: bool,
}

/// Measures how long a stage has made no progress although work is waiting.
#[derive(Debug, Default)]
struct Stall {
    /// Where the stage waits, or `None` if it is idle.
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
        snapshots: &SnapshotCoordinator,
        space: &Space,
        pending: usize,
    ) {
        let commit = raft.commit();
        let applied = applying.applied();
        let is_commit_awaited = commit < raft.log().last().index || pending > 0;
        self.commit.tick(elapsed, is_commit_awaited.then_some(commit.0));
        self.apply.tick(elapsed, (applied < commit).then_some(applied.0));
        // A server that is low on space reports a warning instead.
        let is_snapshot_awaited =
            !space.is_low_on_space() && (space.awaits_snapshot() || snapshots.are_awaited(raft));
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

    pub(super) fn handle_write_error(&mut self, error: &io::Error) {
        self.write_error = Some(error.to_string());
    }

    /// Returns a problem of this server's own disk, log or state machine.
    pub(super) fn own_problem(
        &self,
        raft: &Raft,
        applying: &ApplyQueue,
        snapshots: &SnapshotCoordinator,
        space: &Space,
    ) -> Option<Condition> {
        let is_apply_stalled = self.is_stalled(self.apply.time);
        if let Some(error) = &self.write_error {
            let message = format!("cannot write the log, and keeps trying: {error}");
            return Some(Condition::problem(ConditionKind::WriteFailed, message));
        }
        if self.is_stalled(raft.disk_stalled_for()) {
            let message = "the disk is very slow, or hangs; check it";
            return Some(Condition::problem(ConditionKind::DiskStalled, message));
        }
        if let Some(cause) = snapshots.corruption() {
            let message = format!(
                "the snapshot is corrupt; do not restart the server until it has written a new one: {cause}"
            );
            return Some(Condition::problem(ConditionKind::Corruption, message));
        }
        if is_apply_stalled && applying.is_loading_snapshot() {
            let message = "the state machine is loading a snapshot";
            return Some(Condition::problem(ConditionKind::LoadingSnapshot, message));
        }
        if is_apply_stalled {
            let message = "the state machine is blocked: `apply`, `snapshot` or a read closure does not return";
            return Some(Condition::problem(ConditionKind::ApplyStalled, message));
        }
        if self.lacks_entries && space.is_low_on_space() {
            let message = "the log has no reserve left, so this server drops new entries until a snapshot succeeds";
            return Some(Condition::problem(ConditionKind::LogFull, message));
        }
        // A failed snapshot is a warning with its own cause, since it often hits all servers.
        if self.is_snapshot_overdue() && !snapshots.are_failing() {
            let message = "commands wait until a snapshot is written; if this lasts, the disk or the state machine \
                           is too slow";
            return Some(Condition::problem(ConditionKind::SnapshotOverdue, message));
        }
        None
    }

    /// Returns what this member lacks from the others.
    pub(super) fn cluster_problem(
        &self,
        raft: &Raft,
        router: &Router,
        faults: &[ConnectivityFault],
    ) -> Option<Condition> {
        let membership = raft.log().membership();
        let Some(leader) = router.leader(raft) else {
            return Some(without_leader(membership, router, faults));
        };
        if membership.awaits_voters {
            let missing: Vec<Pid> = membership.missing_voters().collect();
            let message = format!(
                "restored from a backup: commands and reads wait until a majority of the listed voters has joined; \
                 start {} with an empty data directory",
                list(&missing)
            );
            return Some(Condition::problem(ConditionKind::MissingVoters, message).about(missing));
        }
        if !self.is_stalled(self.commit.time) {
            return None;
        }
        if !raft.is_leader() {
            let message = format!(
                "waits for entries or a snapshot from server {leader}; if this lasts, see its status"
            );
            return Some(Condition::problem(ConditionKind::NoProgress, message).about([leader]));
        }
        Some(stalled_leader(raft))
    }

    pub(super) fn is_snapshot_overdue(&self) -> bool {
        self.snapshot.time >= self.snapshot_limit
    }

    fn is_stalled(&self, time: Duration) -> bool {
        time >= self.settings.peer_timeout()
    }
}

/// Explains why this leader commits nothing.
fn stalled_leader(raft: &Raft) -> Condition {
    let membership = raft.log().membership();
    let voters = raft.progress().filter(|(id, _)| membership.is_voter(*id));
    let behind = voters.filter(|(_, peer)| peer.matched() < raft.log().last().index);
    let behind = membership.pids(behind.map(|(id, _)| id));
    let message = if behind.is_empty() {
        "this server leads, but cannot add commands to its own log; see its other conditions"
            .to_owned()
    } else {
        format!("no majority: this server leads, and waits for the disk of {}", list(&behind))
    };
    Condition::problem(ConditionKind::NoProgress, message).about(behind)
}

/// Explains why there is no leader.
fn without_leader(
    membership: &Membership,
    router: &Router,
    faults: &[ConnectivityFault],
) -> Condition {
    let is_lost = |id: &MemberId| {
        faults.iter().any(|fault| match fault {
            // A program of the other kind cannot have opened the member's directory.
            ConnectivityFault::Peer(pid, PeerFault::LostData | PeerFault::OtherMachine { .. }) => {
                *pid == membership.members[id].pid
            }
            _ => false,
        })
    };
    let lost = membership.pids(membership.voters().filter(is_lost));
    if !lost.is_empty() && !membership.has_quorum(|id| !is_lost(&id)) {
        let message = format!(
            "no leader: the majority is lost without the data of {}; restore a backup",
            list(&lost)
        );
        return Condition::problem(ConditionKind::LostData, message).about(lost);
    }
    let unreachable = membership.pids(membership.voters().filter(|id| !router.reaches_member(*id)));
    if unreachable.is_empty() || membership.has_quorum(|id| router.reaches_member(id)) {
        let message = "no leader, although a majority is connected; if this lasts, see the status of the others";
        return Condition::problem(ConditionKind::NoLeader, message);
    }
    without_quorum(unreachable, faults)
}

/// Explains why these voters cannot be reached.
fn without_quorum(voters: Vec<Pid>, faults: &[ConnectivityFault]) -> Condition {
    let fails_handshake =
        |pid: &Pid| faults.contains(&ConnectivityFault::Peer(*pid, PeerFault::Handshake));
    let rejected: Vec<Pid> = voters.iter().copied().filter(fails_handshake).collect();
    // A handshake also fails if the peer rejects the key of this server.
    if !rejected.is_empty() && faults.contains(&ConnectivityFault::UnlistedKey) {
        let message = format!(
            "no leader: this server does not know the keys of {}; if they have rotated their keys, restart this \
             server with the current configuration",
            list(&rejected)
        );
        return Condition::problem(ConditionKind::KeyRejected, message).about(rejected);
    }
    let message = format!(
        "no leader: this server has no connection with {}; check them, the network, and that the configuration \
         lists all members",
        list(&voters)
    );
    Condition::problem(ConditionKind::NoQuorum, message).about(voters)
}
