//! The life of a server in its cluster: bootstrap, joining, reconfiguration and addresses.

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

use self::addresses::AddressBook;
pub(crate) use self::addresses::Link;
use self::applicants::Applicants;
pub(super) use self::dry_run::dry_run;
use self::joining::Joining;
use self::reconfigurer::{Decision, Reconfigurer};
use self::roll_call::RollCall;
use super::context::Context;
use super::output::LogJob;
use super::packet::{Content, Eviction, JoinRequest, JoinResponse, PeerIdentity, SetTarget};
use super::settings::Setup;
use super::timer::Timer;
use crate::consensus::Raft;
use crate::entry::Payload;
use crate::event::Event;
use crate::id::{ClusterId, Index, MemberId};
use crate::machine::Sessions;
use crate::membership::{Membership, listed_voters};
use crate::status::{Problem, Waiting};

/// For how many election timeouts the answer to a challenge counts as fresh.
const CHALLENGE_LIFETIME: u32 = 8;

/// Carries out the decisions of the parts in this module.
#[derive(Debug)]
pub(super) struct Members {
    /// The id of the cluster, if this server bootstraps it.
    new_cluster: ClusterId,
    addresses: AddressBook,
    joining: Joining,
    applicants: Applicants,
    reconfigurer: Reconfigurer,
    roll_call: RollCall,
    /// The last committed membership that was handled.
    committed: Arc<Membership>,
    /// Removed servers stay peers until this expires, so that they learn of their removal.
    departure: Timer,
    /// Paces the packets to members that have lost entries.
    eviction: Timer,
}

impl Members {
    pub(super) fn new(setup: &Setup, raft: &Raft, mut random: Rng) -> Self {
        let settings = &setup.settings;
        Self {
            new_cluster: ClusterId(random.u64(..)),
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

    /// Returns why this server is not part of the cluster of the others.
    pub(super) fn problem(&self, raft: &Raft) -> Option<Problem> {
        let foreign = self.roll_call.foreign(raft.log().membership());
        if !foreign.is_empty() {
            return Some(Problem::RestoreBlocked(foreign));
        }
        self.joining.problem()
    }

    /// Returns what the next step of a change waits for.
    pub(super) fn waiting(&self, raft: &Raft, sessions: &Sessions) -> Option<Waiting> {
        let decision =
            raft.is_leader().then(|| self.reconfigurer.decide(raft, &self.applicants, sessions));
        match decision {
            Some(Decision::Wait(waiting)) => Some(waiting),
            _ => plan::waiting(raft.log().membership()).or_else(|| plan::waiting(&self.committed)),
        }
    }

    pub(super) fn tick(&mut self, elapsed: Duration, cx: &mut Context) {
        // The first leader may have lost the only copy of the first entry. Between two turns, the consensus has no
        // output that could reach the next cluster. Its term and vote stay, in case the old one continues.
        if cx.raft.leader().is_none() {
            cx.router.leave_if_empty();
        }
        self.addresses.tick(elapsed);
        self.joining.tick(elapsed);
        self.applicants.tick(elapsed);
        self.reconfigurer.tick(elapsed);
        self.roll_call.tick(elapsed);
        self.departure.tick(elapsed);
        self.eviction.tick(elapsed);
    }

    /// Notes how far a member has applied the log.
    pub(super) fn handle_applied(&mut self, member: MemberId, index: Index, raft: &Raft) {
        self.reconfigurer.handle_applied(member, index, raft);
    }

    pub(super) fn handle_link(&mut self, pid: Pid, link: Link, cx: &mut Context) {
        // The report may be older than the removal of the peer.
        if self.addresses.keys(pid).is_none() {
            return;
        }
        self.addresses.handle_link(pid, link);
        if link == Link::Up {
            cx.router.handle_connected(pid);
        } else {
            self.joining.handle_disconnected(pid);
            cx.handle_disconnected(pid);
        }
    }

    /// Handles a join request. `cluster` is that of the sender.
    pub(super) fn handle_join_request(
        &mut self,
        (from, cluster): (PeerIdentity, Option<ClusterId>),
        request: &JoinRequest,
        cx: &mut Context,
    ) {
        let membership = cx.raft.log().membership();
        self.roll_call.handle_answer(from.pid, cluster, membership);
        let agrees = cluster.is_none() && self.joining.handle_request(from.pid, request);
        let may_join = if cx.router.cluster().is_none() {
            agrees
        } else if membership.members.contains_key(&from.member) {
            false
        } else {
            let version = cx.applying.sessions().version();
            let response = match cx.raft.leader() {
                _ if request.version < version => JoinResponse::TooOld(version),
                None => JoinResponse::NoLeader,
                Some(_) if membership.target.contains_key(&from.pid) => JoinResponse::Pending,
                Some(_) => JoinResponse::NotListed,
            };
            cx.router.respond(from, Content::JoinResponse(response));
            cx.raft.is_leader() && response == JoinResponse::Pending
        };
        if !may_join {
            return;
        }
        if let Some(challenge) = self.applicants.handle_request(from, request.challenge) {
            cx.router.respond(from, Content::JoinResponse(JoinResponse::Challenge(challenge)));
        }
    }

    /// Handles the response to a join request. `cluster` is that of the sender.
    pub(super) fn handle_join_response(
        &mut self,
        from: PeerIdentity,
        cluster: Option<ClusterId>,
        response: JoinResponse,
        cx: &mut Context,
    ) {
        self.roll_call.handle_answer(from.pid, cluster, cx.raft.log().membership());
        // A stray server rejects the packets of a working cluster too. That is no problem of its members.
        if response == JoinResponse::ForeignCluster && cx.raft.leader().is_some() {
            return;
        }
        if let Some(answer) = self.joining.handle_response(from.pid, response) {
            cx.router.respond(from, Content::JoinRequest(answer));
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context) {
        self.join(cx);
        self.call_roll(cx);
        self.handle_committed(cx);
        if cx.raft.is_leader() {
            self.evict_rolled_back(cx);
        }
        // A new member must not replay the memberships of a backup. It would take their addresses and keys.
        if cx.raft.can_change_membership() && !cx.raft.log().begins_before_origin() {
            self.reconfigure(cx);
        }
        self.addresses.handle_membership(cx.raft.log().membership());
        if cx.raft.is_caught_up() {
            self.addresses.handle_caught_up();
        }
        if let Some((peers, dropped)) = self.addresses.poll_peers() {
            cx.output.peers = Some(peers);
            dropped.into_iter().for_each(|pid| cx.handle_disconnected(pid));
        }
    }

    fn join(&mut self, cx: &mut Context) {
        self.joining.handle_cluster(cx.router.cluster());
        if let Some(members) = self.joining.poll_bootstrap(&self.applicants) {
            let first = Membership {
                cluster: self.new_cluster,
                first_program_version: self.joining.lowest_version(),
                members,
                target: self.addresses.file().clone(),
                ..Membership::default()
            };
            cx.clock.synchronize(&first);
            cx.raft.bootstrap(first, cx.clock.now());
        }
        if cx.raft.leader().is_some() {
            self.joining.handle_leader();
        } else if let Some(request) = self.joining.poll_request() {
            for pid in self.addresses.pids() {
                cx.router.send_to_pid(pid, Content::JoinRequest(request.clone()));
            }
        }
    }

    fn call_roll(&mut self, cx: &mut Context) {
        let membership = cx.raft.log().membership();
        if !self.roll_call.poll_question(membership) {
            return;
        }
        let own = cx.router.pid();
        // The question of a member is also its answer. So it must reach a leader that is no longer listed.
        for (pid, _) in membership.addresses().filter(|(pid, _)| *pid != own) {
            cx.router.send_to_pid(pid, Content::JoinRequest(self.joining.request(None)));
        }
    }

    fn handle_committed(&mut self, cx: &mut Context) {
        let committed = cx.raft.committed_membership();
        if Arc::ptr_eq(&self.committed, committed) {
            return;
        }
        let before = std::mem::replace(&mut self.committed, Arc::clone(committed));
        for &id in before.members.keys().filter(|id| committed.removed.contains(id)) {
            cx.router.send(id, Content::Evict(Eviction::Removed));
            self.departure = Timer::after(cx.settings.peer_timeout());
        }
        if committed.has_listed_role(cx.raft.id()) && !before.has_listed_role(cx.raft.id()) {
            cx.output.log.push(LogJob::DeleteFormerFiles(committed.cluster));
        }
        if committed.voters().ne(before.voters()) {
            cx.output.events.push(Event::Members(committed.pids(committed.voters())));
        }
    }

    /// Stops members that have lost entries, without waiting for their removal. Their votes could elect a leader
    /// that lacks these entries.
    fn evict_rolled_back(&mut self, cx: &mut Context) {
        let mut lost = cx.raft.progress().filter(|(_, peer)| peer.has_lost_entries()).peekable();
        if lost.peek().is_some() && self.eviction.fire(cx.settings.heartbeat_interval()) {
            lost.for_each(|(id, _)| cx.router.send(id, Content::Evict(Eviction::LostEntries)));
        }
    }

    fn reconfigure(&mut self, cx: &mut Context) {
        let current = cx.raft.log().membership();
        let has_left = |pid: &Pid| self.departure.has_expired() || !cx.router.reaches(*pid);
        let have_left = current.leaving.keys().all(has_left);
        let addresses = target::with_revocations(current)
            .or_else(|| target::without_departed(current).filter(|_| have_left))
            .or_else(|| target::with_first_keys(current, self.addresses.file()));
        if let Some(next) = addresses {
            return append(next, cx);
        }
        match self.reconfigurer.decide(&cx.raft, &self.applicants, cx.applying.sessions()) {
            Decision::Done => self.reconfigurer.handle_done(),
            Decision::Wait(_) => {}
            Decision::Probe => {
                let now = cx.entry_time();
                cx.raft.propose(Payload::Noop, now);
                self.reconfigurer.handle_probe(cx.raft.log().last());
            }
            Decision::Step(next) if !self.roll_call.allows(current, &next) => {}
            Decision::Step(next) => {
                append(next, cx);
                self.reconfigurer.handle_step(cx.raft.log().last());
            }
        }
    }
}

/// Appends a new target, if this server leads. The sender repeats its request until the membership changes.
pub(super) fn handle_set_target(request: SetTarget, cx: &mut Context) {
    let current = cx.raft.log().membership();
    if cx.raft.can_change_membership()
        && current.version == request.replaces
        && listed_voters(&request.servers).next().is_some()
    {
        append(target::with_target(current, request.servers), cx);
    }
}

fn append(mut next: Membership, cx: &mut Context) {
    next.awaits_voters &= next.lacks_listed_majority();
    let now = cx.entry_time();
    let index = cx.raft.change_membership(next, now);
    debug_assert!(index.is_some(), "the caller has checked that a change is possible");
}
