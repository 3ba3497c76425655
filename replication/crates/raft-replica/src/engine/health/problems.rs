//! Judges the health of this server.
//!
//! A server is healthy unless it reports a *problem*, the most severe kind of condition. The same
//! rules apply to leaders, followers and learners. A server's problems determine whether it is fit
//! to lead, whether the cluster status shows it as healthy, and whether it passes its readiness
//! check.
//!
//! All servers apply the same commands, so a slow command delays all of them. If every backlog
//! counted as a problem, all servers would become unhealthy at once. A state machine therefore
//! counts as lagging only if it is behind the state machine of a healthy, reachable voter. The
//! voter that is furthest ahead stays healthy as long as it makes progress.
//!
//! For the same reason, a full log is backpressure and not a problem. Commands wait until a snapshot
//! has made room, but the servers still answer queries, so they must stay ready.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use raft_cluster::Pid;

use super::faults::{ConnectivityFault, PeerFault};
use crate::consensus::Raft;
use crate::engine::apply_queue::ApplyQueue;
use crate::engine::routing::Router;
use crate::engine::settings::Settings;
use crate::engine::snapshots::SnapshotCoordinator;
use crate::engine::space::{Space, Work};
use crate::id::{Index, MemberId};
use crate::membership::Membership;
use crate::status::{Condition, ConditionKind, list};

/// A server reports a problem if it applies entries this many election timeouts later than the
/// fastest voter does.
const MAX_LAG: u32 = 10;

/// How long the state machine may spend on one command before this server reports a problem, in
/// election timeouts. This limit detects a command that hangs on all servers. Comparing the servers
/// with each other cannot detect such a command, because they are all stuck at the same entry.
const MAX_COMMAND: u32 = 30;

/// How long it may take to read a piece of a file for a follower before this server reports a
/// stalled disk, in election timeouts.
const MAX_READ: u32 = 120;

#[derive(Debug, Default)]
pub(in crate::engine) struct Problems {
    settings: Settings,
    commit: Stall,
    apply: Stall,
    lag: Lag,
    read: Stall,
    /// The error of the last write to the log, or `None` if that write succeeded.
    write_error: Option<String>,
    /// The servers whose full logs may be the reason why nothing is committed.
    full_logs: Vec<Pid>,
}

/// Measures how long one stage of processing has been stuck, meaning that it has work to do but
/// makes no progress. There is one instance each for committing entries, applying entries and
/// reading files.
#[derive(Debug, Default)]
struct Stall {
    /// The position, such as a log index, at which the stage is waiting, or `None` if it has no
    /// work.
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

/// Measures how much later than the fastest voter this server applies an entry.
#[derive(Debug, Default)]
struct Lag {
    /// The last entry that each other member is known to have applied.
    applied: BTreeMap<MemberId, Index>,
    /// The index that this server is trying to catch up with. A measurement begins by setting
    /// `goal` to the highest index that another voter has applied, and ends when this server has
    /// applied that index too. `current` is the time since the measurement began.
    goal: Index,
    current: Duration,
    /// How long the previous measurement took. This keeps the reported lag from dropping to zero
    /// whenever a new measurement begins. It is zero if this server was no longer behind when the
    /// previous measurement ended.
    previous: Duration,
}

impl Lag {
    fn tick(&mut self, elapsed: Duration, progress: Index, commit: Index) {
        let furthest = self.applied.values().copied().max().unwrap_or(Index::ZERO);
        // The goal is an index that another voter has applied, and that this server is trying to
        // catch up with. If that voter has failed since, lower the goal to the highest index that a
        // remaining voter has applied.
        self.goal = self.goal.min(furthest);
        self.current += elapsed;
        if progress >= self.goal {
            // This server has caught up with the goal, so begin the next measurement. The new goal
            // must not exceed this server's commit index, because the state machine is not allowed
            // to apply later entries yet. Waiting for them to be committed would wrongly count as a
            // slow state machine.
            self.goal = furthest.min(commit);
            self.previous = if progress < self.goal { self.current } else { Duration::ZERO };
            self.current = Duration::ZERO;
        }
    }

    fn time(&self) -> Duration {
        self.current.max(self.previous)
    }
}

impl Problems {
    pub(in crate::engine) fn new(settings: Settings) -> Self {
        Self { settings, ..Self::default() }
    }

    /// Advances the stall and lag measurements. `pending` is the number of this process's commands
    /// that are not committed yet, and `full_logs` are the servers that such commands may have to
    /// wait for, because their logs are full.
    pub(in crate::engine) fn tick(
        &mut self,
        elapsed: Duration,
        raft: &Raft,
        applying: &ApplyQueue,
        snapshots: &SnapshotCoordinator,
        pending: usize,
        full_logs: Vec<Pid>,
    ) {
        let commit = raft.commit();
        let progress = applying.progress();
        let is_commit_awaited = commit < raft.log().last().index || pending > 0;
        // Commits can only resume once a snapshot has made room in the log. The time before that
        // must not count against the leader or the other voters.
        if !self.full_logs.is_empty() && full_logs.is_empty() {
            self.commit = Stall::default();
        }
        self.full_logs = full_logs;
        self.commit.tick(elapsed, is_commit_awaited.then_some(commit.0));
        self.apply.tick(elapsed, (progress < commit).then_some(progress.0));
        self.lag.tick(elapsed, progress, commit);
        self.read.tick(elapsed, snapshots.awaited_read());
    }

    /// Records how far another member applied the log.
    pub(in crate::engine) fn handle_applied_elsewhere(&mut self, member: MemberId, index: Index) {
        self.lag.applied.insert(member, index);
    }

    /// Forgets the applied indexes of learners and of unreachable members, so that this server
    /// measures its lag only against reachable voters.
    ///
    /// Otherwise a member that was ahead and then failed would make all remaining servers look
    /// slow. A learner could also make them look slow: if the learner serves no clients, it stays
    /// ahead while long queries keep all voters busy.
    pub(in crate::engine) fn keep_pace_setters(&mut self, raft: &Raft, router: &Router) {
        let membership = raft.log().membership();
        self.lag.applied.retain(|&id, _| membership.is_voter(id) && router.reaches_member(id));
    }

    pub(in crate::engine) fn has_write_error(&self) -> bool {
        self.write_error.is_some()
    }

    pub(in crate::engine) fn handle_written(&mut self) {
        self.write_error = None;
    }

    pub(in crate::engine) fn handle_write_error(&mut self, error: &io::Error) {
        self.write_error = Some(error.to_string());
    }

    /// Returns the problem with this server's own disk, log or state machine, if there is one.
    pub(in crate::engine) fn own_problem(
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
        let is_read_stalled = self.read.time >= self.settings.election_timeouts(MAX_READ);
        if self.is_stalled(raft.disk_stalled_for()) || is_read_stalled {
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
        let is_overdue = self.apply.time >= self.settings.election_timeouts(MAX_COMMAND);
        if is_apply_stalled && self.is_stalled(self.lag.time()) || is_overdue {
            let message = "the state machine is blocked: `apply`, `snapshot` or a read closure does not return";
            return Some(Condition::problem(ConditionKind::ApplyStalled, message));
        }
        // A server that drops entries can still answer queries until the others commit without it.
        let pressure = space.pressure(snapshots.compaction(), raft);
        if !pressure.admits(Work::Replication) && !raft.is_caught_up() && space.is_low_on_space() {
            let message = "the log is full and has used up its reserved space, so this server cannot catch up \
                           until a snapshot succeeds";
            return Some(Condition::problem(ConditionKind::LogFull, message));
        }
        if self.lag.time() >= self.settings.election_timeouts(MAX_LAG) {
            let message = "the state machine lags far behind that of another server";
            return Some(Condition::problem(ConditionKind::ApplyLagging, message));
        }
        None
    }

    /// Returns a condition if the cluster cannot process this server's commands. There are three
    /// cases: this server knows no leader, the cluster was restored from a backup and too few
    /// voters have joined it, or commits have stalled.
    pub(in crate::engine) fn cluster_condition(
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
        // Report only a warning if commands wait for a snapshot to shrink a log. Every server sees
        // the same stall, so a problem would make all of them fail their readiness checks at once.
        if !self.full_logs.is_empty() {
            let message = format!(
                "commands wait until a snapshot makes room in the log of {}; if this lasts, the snapshots fail or \
                 are too slow for the load",
                list(&self.full_logs)
            );
            let warning = Condition::warning(ConditionKind::SnapshotOverdue, message);
            return Some(warning.about(self.full_logs.clone()));
        }
        if !raft.is_leader() {
            let message = format!(
                "waits for entries or a snapshot from server {leader}; if this lasts, see its status"
            );
            return Some(Condition::problem(ConditionKind::NoProgress, message).about([leader]));
        }
        Some(stalled_leader(raft))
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
        format!(
            "no majority: this server leads, but cannot commit until more voters have stored its entries; check the \
             disk of {}",
            list(&behind)
        )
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
        faults.contains(&ConnectivityFault::Peer(membership.members[id].pid, PeerFault::LostData))
    };
    let lost = membership.pids(membership.voters().filter(is_lost));
    if !lost.is_empty() && !membership.has_quorum(|id| !is_lost(&id)) {
        let message = format!(
            "no leader: the majority is lost without the data of {}; restore the most recent \
             log or backup that is left",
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

/// Returns the problem to report when there is no leader because this server cannot reach a quorum.
/// `voters` are the unreachable voters.
fn without_quorum(voters: Vec<Pid>, faults: &[ConnectivityFault]) -> Condition {
    let fails_handshake =
        |pid: &Pid| faults.contains(&ConnectivityFault::Peer(*pid, PeerFault::Handshake));
    let rejected: Vec<Pid> = voters.iter().copied().filter(fails_handshake).collect();
    // A handshake can fail because this server rejects the peer's key, or because the peer rejects
    // this server's key. Blame the peer's key only if this server has recently rejected a key that
    // it does not know.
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
