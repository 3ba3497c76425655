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

/// How long a challenge stays valid, in election timeouts. A challenge is a random number that a joining server must
/// echo, to prove that its request is not a delayed packet.
const CHALLENGE_LIFETIME: u32 = 8;

/// Coordinates the parts in this module, and turns their decisions into packets, entries and jobs.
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
    /// The committed membership as of the last call of `handle_committed`, which compares it with the current one to
    /// detect changes.
    committed: Arc<Membership>,
    /// Runs after a removal is committed. Until it expires, the transport stays connected to the removed servers, so
    /// that they can learn of their removal.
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

    /// Returns the problem that keeps this server from forming one cluster with the other listed servers, if there is
    /// one.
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

    /// Returns notices about an unfinished membership change, about listed voters that cannot vote yet, and about
    /// differences between this server's configuration file and the cluster's server list.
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

    /// Returns whether this leader may soon take a step of a membership change, which makes it unsafe to stop a server.
    ///
    /// A change that is stuck, for example because a new server never starts, is normally ignored so that it does not
    /// block rolling restarts, even though it can resume at any moment. The exception is a cluster that has a single
    /// voter, or whose new server list has fewer than three voters. Such a change passes through a membership whose
    /// quorum needs every voter, so a rolling restart could not complete there anyway.
    pub(super) fn are_changing(&self, raft: &Raft) -> bool {
        let current = raft.log().membership();
        let needs_all = current.voters().count() == 1 || listed_voters(&current.target).count() < 3;
        !current.has_reached_target() && (needs_all || !self.reconfigurer.is_stuck(raft))
    }

    /// Returns why the next step of a change must wait.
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
            let machine = self.joining.machine();
            let response = match raft.leader() {
                _ if request.machine != machine => JoinResponse::OtherMachine(machine),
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

    /// Handles the response to a join request. If the response is a challenge, returns the request that answers it.
    /// `cluster` is the cluster that the sender belongs to, if any.
    pub(super) fn handle_join_response(
        &mut self,
        from: PeerIdentity,
        cluster: Option<ClusterId>,
        response: JoinResponse,
        raft: &Raft,
    ) -> Option<JoinRequest> {
        self.roll_call.handle_answer(from.pid, cluster, raft.log().membership());
        // Ignore `ForeignCluster` while this server has a leader. A single stray server from another cluster sends this
        // rejection too, and must not make the members of a working cluster report a problem.
        if response == JoinResponse::ForeignCluster && raft.leader().is_some() {
            return None;
        }
        self.joining.handle_response(from.pid, response)
    }

    /// Returns the first membership of a new cluster, if this server must bootstrap one now. `cluster` is the cluster
    /// that this server already belongs to, if any.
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
        // Ask each listed server which cluster it belongs to, by sending it a join request. The packet names this
        // server's cluster, so it also answers the receiver's own roll call. Include the servers that are leaving,
        // because the leader may be one of them.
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

    /// Tells followers that have lost acknowledged entries to stop at once, without waiting until their removal is
    /// committed. Otherwise their votes could elect a leader that lacks those entries.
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

    /// Returns the next entry of a membership change. This server must be
    /// [able to change the membership](Raft::can_change_membership), and must append the entry at once.
    pub(super) fn poll_entry(
        &mut self,
        availability: &Availability,
        raft: &Raft,
        router: &Router,
        sessions: &Sessions,
    ) -> Option<Payload> {
        // In a restored cluster, change nothing until a snapshot has replaced the entries of the backup. A new member
        // would otherwise replay the old cluster's memberships, and adopt their addresses and keys.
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

    /// Returns the next membership if only addresses or keys must change: to revoke dropped keys, to forget departed
    /// servers, or to adopt the first keys. Such a step leaves the members as they are, so the leader does not have to
    /// test their health first.
    fn next_addresses(&self, current: &Membership, router: &Router) -> Option<Membership> {
        if let Some(next) = target::with_revocations(current) {
            return Some(next);
        }
        let has_left = |pid: &Pid| self.departure.has_expired() || !router.reaches(*pid);
        if current.leaving.keys().all(has_left) {
            if let Some(next) = target::without_departed(current) {
                return Some(next);
            }
        }
        target::with_first_keys(current, self.addresses.file())
    }

    /// Returns the peers that the transport should connect to, if that list has changed since the last call.
    pub(super) fn poll_peers(&mut self, raft: &Raft) -> Option<PeerChange> {
        self.addresses.handle_membership(raft.log().membership());
        if raft.is_caught_up() {
            self.addresses.handle_caught_up();
        }
        self.addresses.poll_peers()
    }
}

/// Returns the entry that sets a new target, the list of servers that the cluster should have. Returns `None` if this
/// server cannot change the membership now, if the request is outdated, or if it lists no voter. No response is needed,
/// because the sender repeats its request until the membership changes.
pub(super) fn admit_target(request: SetTarget, raft: &Raft) -> Option<Payload> {
    let current = raft.log().membership();
    let has_voter = listed_voters(&request.servers).next().is_some();
    if !raft.can_change_membership() || current.version != request.replaces || !has_voter {
        return None;
    }
    Some(entry_of(target::with_target(current, request.servers)))
}

/// Returns the entry for a membership. In a restored cluster, this also clears `awaits_voters` once a majority of the
/// listed voters has been promoted.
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
