//! Manages a server's place in its cluster: bootstrap, joining, reconfiguration and addresses.

mod addresses;
mod applicants;
mod dry_run;
mod joining;
mod plan;
mod reconfigurer;
mod roll_call;
pub(super) mod target;

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

pub(crate) use self::addresses::Link;
use self::addresses::{AddressBook, PeerChange};
use self::applicants::Applicants;
pub(super) use self::dry_run::dry_run;
use self::joining::Joining;
use self::plan::Waiting;
use self::reconfigurer::{Decision, Reconfigurer};
use self::roll_call::RollCall;
use super::health::Availability;
use super::output::{LogJob, Output};
use super::packet::{Content, Eviction, JoinRequest, JoinResponse, PeerIdentity, SetTarget};
use super::routing::Router;
use super::settings::{Settings, Setup};
use super::timer::Timer;
use crate::consensus::Raft;
use crate::entry::Payload;
use crate::event::Event;
use crate::id::{ClusterId, Index, LogId, MemberId};
use crate::machine::Sessions;
use crate::membership::{Membership, listed_voters};
use crate::secret::Secret;
use crate::status::{Condition, ConditionKind, list};

/// How long a challenge stays valid, in election timeouts. A challenge is a random number that a
/// joining server must echo, to prove that its request is not a delayed packet.
const CHALLENGE_LIFETIME: u32 = 8;

/// Coordinates bootstrapping, joining, membership changes and peer addresses. The submodules make
/// the decisions, and this type turns them into packets, log entries and jobs for the worker
/// threads.
#[derive(Debug)]
pub(super) struct Members {
    settings: Settings,
    /// The random id that the cluster gets if this server bootstraps it.
    new_cluster: ClusterId,
    /// The secret that the cluster gets if this server bootstraps it.
    new_secret: Secret,
    addresses: AddressBook,
    joining: Joining,
    applicants: Applicants,
    reconfigurer: Reconfigurer,
    roll_call: RollCall,
    /// The committed membership as of the last call of `handle_committed`, which compares it with
    /// the current one to detect changes.
    committed: Arc<Membership>,
    /// Starts when the removal of a member is committed. The transport stays connected to the
    /// removed server until this timer expires, which gives that server time to learn of its
    /// removal.
    departure: Timer,
    /// Limits how often the leader sends `Evict` to members that have lost entries.
    eviction: Timer,
}

impl Members {
    pub(super) fn new(setup: &Setup, raft: &Raft, mut random: Rng) -> Self {
        let settings = &setup.settings;
        Self {
            settings: settings.clone(),
            new_cluster: ClusterId(random.u64(..)),
            new_secret: setup.new_secret,
            addresses: AddressBook::new(setup, Arc::clone(raft.log().membership())),
            joining: Joining::new(setup, PeerIdentity { pid: setup.pid, member: raft.id() }),
            applicants: Applicants::new(settings.election_timeouts(CHALLENGE_LIFETIME), random),
            reconfigurer: Reconfigurer::new(settings.clone()),
            roll_call: RollCall::new(settings.clone()),
            committed: Arc::default(),
            departure: Timer::default(),
            eviction: Timer::default(),
        }
    }

    pub(super) fn addresses(&self) -> &AddressBook {
        &self.addresses
    }

    /// Returns the problem that keeps this server from forming one cluster with the other listed
    /// servers, if there is one.
    pub(super) fn problem(&self, raft: &Raft) -> Option<Condition> {
        let foreign = self.roll_call.foreign(raft.log().membership());
        if !foreign.is_empty() {
            let message = format!(
                "restored from a backup, but another cluster has data on {0}; to keep that cluster, wipe this \
                 server; to continue the restore, stop or wipe {0}",
                list(&foreign)
            );
            return Some(Condition::problem(ConditionKind::ForeignCluster, message).about(foreign));
        }
        self.joining.problem()
    }

    /// Returns notices about an unfinished membership change, about listed voters that cannot vote
    /// yet, and about differences between this server's configuration file and the cluster's server
    /// list.
    pub(super) fn notices(
        &self,
        availability: &Availability,
        raft: &Raft,
        sessions: &Sessions,
    ) -> Vec<Condition> {
        let mut notices = Vec::new();
        if let Some(waiting) = self.waiting(availability, raft, sessions) {
            notices.push(waiting.into_condition());
        }
        let committed = raft.committed_membership();
        let missing: Vec<Pid> = committed.missing_voters().collect();
        if !missing.is_empty() && !committed.awaits_voters {
            let message = format!(
                "fewer voters than listed: commands are committed without {}, so they are stored on fewer disks",
                list(&missing)
            );
            notices.push(Condition::notice(ConditionKind::MissingVoters, message).about(missing));
        }
        let different = self.addresses.mismatches();
        if !different.is_empty() {
            let message = format!(
                "the process started with a configuration that differs from the cluster's for {}",
                list(&different)
            );
            notices
                .push(Condition::notice(ConditionKind::ConfigMismatch, message).about(different));
        }
        notices
    }

    /// Returns whether this leader may soon take a step of a membership change. `can_stop` refuses
    /// to let a server stop during that time, because the step could make the quorum depend on the
    /// stopped server.
    ///
    /// A change can be stuck, for example because a new server never starts. The result is normally
    /// `false` for a stuck change, so that the change does not block rolling restarts forever.
    /// However, the result stays `true` if the cluster has a single voter, or if its new server
    /// list has fewer than three voters. Such a change passes through a membership that needs every
    /// voter for its quorum, so no voter could be restarted safely anyway.
    pub(super) fn are_changing(&self, raft: &Raft) -> bool {
        let current = raft.log().membership();
        let needs_all = current.voters().count() == 1 || listed_voters(&current.target).count() < 3;
        !current.has_reached_target() && (needs_all || !self.reconfigurer.is_stuck(raft))
    }

    /// Returns what the membership change is waiting for, or `None` if it is not waiting for
    /// anything.
    fn waiting(
        &self,
        availability: &Availability,
        raft: &Raft,
        sessions: &Sessions,
    ) -> Option<Waiting> {
        if raft.is_leader() {
            let decision = self.reconfigurer.decide(availability, raft, &self.applicants, sessions);
            if let Decision::Wait(waiting) = decision {
                return Some(waiting);
            }
        }
        plan::waiting(raft.log().membership()).or_else(|| plan::waiting(&self.committed))
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.addresses.tick(elapsed);
        self.joining.tick(elapsed);
        self.applicants.tick(elapsed);
        self.reconfigurer.tick(elapsed);
        self.roll_call.tick(elapsed);
        self.departure.tick(elapsed);
        self.eviction.tick(elapsed);
    }

    /// Records how far a member applied the log.
    pub(super) fn handle_applied(&mut self, member: MemberId, index: Index, raft: &Raft) {
        self.reconfigurer.handle_applied(member, index, raft);
    }

    pub(super) fn handle_link(&mut self, pid: Pid, link: Link) {
        self.addresses.handle_link(pid, link);
        if link != Link::Up {
            self.joining.handle_disconnected(pid);
        }
    }

    /// Handles the sender of a packet that the router did not admit. If that sender belongs to
    /// another cluster, the roll call must know, because any packet proves as well as a response
    /// does that the other cluster exists.
    pub(super) fn handle_unadmitted(&mut self, from: Pid, cluster: Option<ClusterId>, raft: &Raft) {
        let own = raft.log().membership();
        if cluster.is_some_and(|cluster| cluster != own.cluster) {
            self.roll_call.handle_answer(from, cluster, own);
        }
    }

    /// Responds to a join request. `cluster` is the cluster that the sender belongs to, if any.
    pub(super) fn handle_join_request(
        &mut self,
        from: PeerIdentity,
        cluster: Option<ClusterId>,
        request: &JoinRequest,
        raft: &Raft,
        sessions: &Sessions,
        router: &mut Router,
    ) {
        let membership = raft.log().membership();
        self.roll_call.handle_answer(from.pid, cluster, membership);
        let agrees = cluster.is_none() && self.joining.handle_request(from.pid, request);
        let may_join = if router.cluster().is_none() {
            agrees
        } else if membership.members.contains_key(&from.member) {
            false
        } else {
            let response = match raft.leader() {
                _ if request.version < sessions.version() => {
                    JoinResponse::TooOld(sessions.version())
                }
                None => JoinResponse::NoLeader,
                Some(_) if membership.target.contains_key(&from.pid) => JoinResponse::Pending,
                Some(_) => JoinResponse::NotListed,
            };
            router.respond(from, Content::JoinResponse(response));
            raft.is_leader() && response == JoinResponse::Pending
        };
        if !may_join {
            return;
        }
        if let Some(challenge) = self.applicants.handle_request(from, request.challenge) {
            router.respond(from, Content::JoinResponse(JoinResponse::Challenge(challenge)));
        }
    }

    /// Handles the response to this server's join request. If the response is a challenge (a random
    /// number that this server must echo), returns a new request that echoes it. `cluster` is the
    /// cluster that the responding server belongs to, if any.
    pub(super) fn handle_join_response(
        &mut self,
        from: PeerIdentity,
        cluster: Option<ClusterId>,
        response: JoinResponse,
        raft: &Raft,
    ) -> Option<JoinRequest> {
        self.roll_call.handle_answer(from.pid, cluster, raft.log().membership());
        // Ignore a `ForeignCluster` rejection while this server has a leader, because its own
        // cluster evidently works. Otherwise one stray server from another cluster could make every
        // member report a problem.
        if response == JoinResponse::ForeignCluster && raft.leader().is_some() {
            return None;
        }
        self.joining.handle_response(from.pid, response)
    }

    /// Returns the first membership of a new cluster, if this server must bootstrap one now.
    /// `cluster` is the cluster that this server already belongs to, if any.
    pub(super) fn poll_bootstrap(&mut self, cluster: Option<ClusterId>) -> Option<Membership> {
        self.joining.handle_cluster(cluster);
        let members = self.joining.poll_bootstrap(&self.applicants)?;
        Some(Membership {
            cluster: self.new_cluster,
            secret: self.new_secret,
            first_program_version: self.joining.lowest_version(),
            members,
            target: self.addresses.file().clone(),
            ..Membership::default()
        })
    }

    /// Sends the packets that are due, and reports a newly committed membership.
    pub(super) fn poll(&mut self, raft: &Raft, router: &mut Router, output: &mut Output) {
        self.ask_to_join(raft, router);
        self.call_roll(raft.log().membership(), router);
        self.handle_committed(raft, router, output);
        self.evict_rolled_back(raft, router);
    }

    fn ask_to_join(&mut self, raft: &Raft, router: &mut Router) {
        if raft.leader().is_some() {
            self.joining.handle_leader();
        } else if let Some(request) = self.joining.poll_request() {
            for pid in self.addresses.pids() {
                router.send_to_pid(pid, Content::JoinRequest(request.clone()));
            }
        }
    }

    fn call_roll(&mut self, membership: &Membership, router: &mut Router) {
        if !self.roll_call.poll_question(membership) {
            return;
        }
        // A cluster that was restored from a backup must find out whether any listed server still
        // belongs to another cluster. A join request serves as the question. Its header names this
        // server's cluster, so a receiver that is asking the same question also gets its answer.
        // Send the request to the servers that are leaving as well, because one of them may be the
        // leader.
        for (pid, _) in membership.addresses() {
            if pid != router.pid() {
                router.send_to_pid(pid, Content::JoinRequest(self.joining.request(None)));
            }
        }
    }

    fn handle_committed(&mut self, raft: &Raft, router: &mut Router, output: &mut Output) {
        let committed = raft.committed_membership();
        if Arc::ptr_eq(&self.committed, committed) {
            return;
        }
        let before = std::mem::replace(&mut self.committed, Arc::clone(committed));
        for &id in before.members.keys().filter(|id| committed.removed.contains(id)) {
            router.send(id, Content::Evict(Eviction::Removed));
            self.departure = Timer::after(self.settings.peer_timeout());
        }
        if committed.has_listed_role(raft.id()) && !before.has_listed_role(raft.id()) {
            output.log.push(LogJob::DeleteFormerFiles(committed.cluster));
        }
        if committed.voters().ne(before.voters()) {
            output.events.push(Event::Members(committed.pids(committed.voters())));
        }
    }

    /// Tells each follower that has lost entries which it had acknowledged to stop at once. The
    /// leader does not wait until the follower's removal is committed, because in the meantime the
    /// follower's vote could elect a leader that lacks those entries.
    fn evict_rolled_back(&mut self, raft: &Raft, router: &mut Router) {
        let lost = raft.progress().filter(|(_, peer)| peer.has_lost_entries());
        let lost: Vec<MemberId> = lost.map(|(id, _)| id).collect();
        if lost.is_empty() || !self.eviction.fire(self.settings.heartbeat_interval()) {
            return;
        }
        for id in lost {
            router.send(id, Content::Evict(Eviction::LostEntries));
        }
    }

    /// Returns the next entry of a membership change, if one is due. Call this only while Raft is
    /// [able to change the membership](Raft::can_change_membership). The caller must append the
    /// returned entry at once.
    pub(super) fn poll_entry(
        &mut self,
        availability: &Availability,
        raft: &Raft,
        router: &Router,
        sessions: &Sessions,
    ) -> Option<Payload> {
        // In a cluster that was restored from a backup, do not change the membership until a
        // snapshot has replaced the log entries that came from the backup. Those entries include
        // the old cluster's memberships. A new member that received them would adopt the old
        // cluster's addresses and keys.
        if raft.log().begins_before_origin() {
            return None;
        }
        let current = raft.log().membership();
        if let Some(next) = self.next_addresses(current, router) {
            return Some(entry_of(next));
        }
        let id = LogId { term: raft.term(), index: raft.log().last().index.next() };
        match self.reconfigurer.decide(availability, raft, &self.applicants, sessions) {
            Decision::Done => {
                self.reconfigurer.handle_done();
                None
            }
            Decision::Canary => {
                self.reconfigurer.handle_canary(id);
                Some(Payload::Noop)
            }
            Decision::Step(next) if self.roll_call.allows(current, &next) => {
                self.reconfigurer.handle_step(id);
                Some(entry_of(next))
            }
            Decision::Step(_) | Decision::Wait(_) => None,
        }
    }

    /// Returns the next membership if an update to the addresses or keys is due. There are three
    /// such updates: revoking the keys that the last change dropped, forgetting the addresses of
    /// removed servers, and giving keys to servers that have none yet. None of them changes the
    /// members, so the leader does not have to test the members' health first.
    fn next_addresses(&self, current: &Membership, router: &Router) -> Option<Membership> {
        if let Some(next) = target::with_revocations(current) {
            return Some(next);
        }
        let has_left = |pid: &Pid| self.departure.has_expired() || !router.reaches(*pid);
        if current.leaving.keys().all(has_left)
            && let Some(next) = target::without_departed(current)
        {
            return Some(next);
        }
        target::with_first_keys(current, self.addresses.file())
    }

    /// Returns the peers that the transport should connect to, if that list has changed since the
    /// last call.
    pub(super) fn poll_peers(&mut self, raft: &Raft) -> Option<PeerChange> {
        self.addresses.handle_membership(raft.log().membership());
        if raft.is_caught_up() {
            self.addresses.handle_caught_up();
        }
        self.addresses.poll_peers()
    }
}

/// Handles a request to change the target, which is the list of servers that the cluster should
/// have, and returns the entry to append. Returns `None` if this server cannot change the
/// membership now, if the request is outdated, or if the new list has no voter. The sender is not
/// told of a refusal, because it repeats its request until it sees the membership change.
pub(super) fn admit_target(request: SetTarget, raft: &Raft) -> Option<Payload> {
    let current = raft.log().membership();
    let has_voter = listed_voters(&request.servers).next().is_some();
    if !raft.can_change_membership() || current.version != request.replaces || !has_voter {
        return None;
    }
    Some(entry_of(target::with_target(current, request.servers)))
}

/// Wraps a membership in a log entry. A cluster that was restored from a backup accepts no commands
/// while `awaits_voters` is set, and this function clears that flag once a majority of the listed
/// voters has been promoted.
fn entry_of(mut next: Membership) -> Payload {
    if !next.lacks_listed_majority() {
        next.awaits_voters = false;
    }
    Payload::Membership(next.into())
}

#[cfg(test)]
impl Members {
    pub(super) fn check_invariants(&self, raft: &Raft) {
        self.reconfigurer.check_invariants(raft);
    }
}
