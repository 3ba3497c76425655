//! Everything that a server decides, without I/O, clock and threads.
//!
//! A *turn* begins with [`tick`](Engine::tick), continues with any number of inputs, and ends with
//! [`poll_output`](Engine::poll_output). The engine passes each input to the part that decides about it.

mod apply_queue;
mod calls;
mod clock;
mod context;
mod deadlines;
mod divergence;
mod faults;
mod inquiries;
mod lifecycle;
mod membership;
pub(crate) mod output;
pub(crate) mod packet;
mod problems;
mod proposals;
mod routing;
mod settings;
mod snapshots;
mod space;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod timer;
mod violations;

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use raft_cluster::Pid;

use self::apply_queue::ApplyQueue;
use self::calls::Calls;
pub use self::calls::Until;
pub(crate) use self::calls::{Call, CallError, CallId};
use self::clock::Clock;
use self::context::Context;
use self::deadlines::Deadlines;
use self::divergence::Divergence;
use self::faults::Faults;
pub(crate) use self::faults::TransportFault;
use self::inquiries::Inquiries;
pub(crate) use self::inquiries::{Answer, Question};
use self::lifecycle::Lifecycle;
pub(crate) use self::lifecycle::Stop;
pub(crate) use self::membership::Link;
use self::membership::Members;
use self::output::{ApplyJob, LogJob, Output, Report};
use self::packet::{Content, Eviction, Packet, PeerIdentity, Proposal, Retransmit, Versions};
use self::problems::Problems;
use self::proposals::{Admission, Proposer};
pub(crate) use self::proposals::{GateChange, Refusal};
use self::routing::{Neighbor, Router};
pub(crate) use self::settings::{Settings, Setup};
use self::snapshots::Snapshots;
use self::space::Space;
use self::timer::Timer;
use self::violations::Violations;
use crate::backup::Excerpt;
use crate::consensus::{Body, Log, Message, Raft, ReadNumber};
use crate::entry::{Batch, OpenSession, Timestamp};
use crate::event::Event;
use crate::id::{Index, MemberId, SessionId};
use crate::machine::{Checksum, StoredSnapshot};
use crate::storage::Recovered;

/// For how many election timeouts an evicted server waits until its disk has the mark.
const MAX_RETIREMENT: u32 = 20;

#[derive(Debug)]
pub(crate) struct Engine {
    lifecycle: Lifecycle,
    cx: Context,
    members: Members,
    snapshots: Snapshots,
    space: Space,
    proposer: Proposer,
    admission: Admission,
    calls: Calls,
    deadlines: Deadlines,
    divergence: Divergence,
    problems: Problems,
    faults: Faults,
    inquiries: Inquiries,
    /// The leader that the last event has named.
    reported_leader: Option<Pid>,
}

impl Engine {
    /// Continues from the content of a data directory. The first output has the peers for the transport.
    pub(crate) fn new(
        mut setup: Setup,
        recovered: Recovered,
        snapshot: Option<StoredSnapshot>,
    ) -> Self {
        let Recovered { member, state, entries, damage, .. } = recovered;
        setup.is_join_only |= recovered.is_join_only;
        let (settings, mut random) = (setup.settings.clone(), Rng::with_seed(setup.seed));
        let mut log = snapshot.as_ref().map_or_else(Log::default, StoredSnapshot::empty_log);
        entries.into_iter().for_each(|entry| log.push(entry));
        let mut cx = Context {
            settings: settings.clone(),
            violations: Violations::default(),
            raft: Raft::new(member, settings.raft.clone(), state, log, random.u64(..)),
            clock: Clock::new(settings.peer_timeout()),
            router: Router::new(PeerIdentity { pid: setup.pid, member }, settings.clone()),
            applying: ApplyQueue::default(),
            output: Output::default(),
        };
        cx.router.handle_membership(cx.raft.log().membership());
        cx.output.apply.extend(snapshot.map(|snapshot| cx.applying.restore(snapshot)));
        cx.output.events.extend(damage.map(|damage| Event::Damaged(damage.to_string())));
        let session = SessionId { member, nonce: random.u64(..) };
        let open = OpenSession {
            session,
            replaces: None,
            key: setup.key.clone(),
            version: setup.version,
            protocol: Versions::OWN.newest,
        };
        Self {
            lifecycle: Lifecycle::start(&setup, cx.raft.log(), cx.applying.sessions().clone()),
            members: Members::new(&setup, &cx.raft, random),
            snapshots: Snapshots::new(recovered.snapshot, settings.clone()),
            space: Space::new(settings.clone()),
            proposer: Proposer::new(open, settings.clone()),
            admission: Admission::default(),
            calls: Calls::default(),
            deadlines: Deadlines::default(),
            divergence: Divergence::new(session),
            problems: Problems::new(settings.clone()),
            faults: Faults::new(&settings),
            inquiries: Inquiries::new(settings, session.nonce),
            reported_leader: None,
            cx,
        }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.cx.settings
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.cx.raft
    }

    pub(crate) fn session(&self) -> SessionId {
        self.proposer.session()
    }

    /// Returns why the engine has stopped. It needs no further turn then.
    pub(crate) fn stopped(&self) -> Option<Stop> {
        if let Lifecycle::Stopped(stop) = self.lifecycle { Some(stop) } else { None }
    }

    /// Begins a turn. The wall clock may jump.
    pub(crate) fn tick(&mut self, elapsed: Duration, wall_clock: Timestamp) {
        let cx = &mut self.cx;
        cx.clock.tick(elapsed, cx.raft.log().last_time());
        cx.clock.observe(cx.raft.id(), wall_clock);
        self.calls.tick(elapsed);
        self.faults.tick(elapsed);
        self.inquiries.tick(elapsed);
        // After a pause of the process, the packets that have arrived meanwhile come before any timeout.
        let elapsed = elapsed.min(2 * cx.settings.heartbeat_interval());
        cx.raft.tick(elapsed);
        cx.violations.tick(elapsed);
        cx.router.tick(elapsed, wall_clock);
        self.lifecycle.tick(elapsed);
        self.members.tick(elapsed, cx);
        self.snapshots.tick(elapsed);
        self.space.tick(elapsed);
        self.proposer.tick(elapsed);
        self.deadlines.tick(elapsed);
        self.divergence.tick(elapsed);
        self.problems.tick(elapsed, cx, &self.snapshots, &self.space, self.proposer.pending());
    }

    /// Proposes the next commands of this process.
    pub(crate) fn propose(&mut self, batch: Batch) {
        self.proposer.push(batch);
    }

    /// Begins a linearizable read. Returns its number for [`Output::ready_reads`].
    pub(crate) fn read(&mut self) -> ReadNumber {
        self.cx.raft.read_index()
    }

    /// Begins a call. Its result is in [`Output::replies`], unless the engine stops before.
    pub(crate) fn call(&mut self, call: Call, timeout: Duration) -> CallId {
        self.calls.begin(call, timeout, self.cx.raft.read_index())
    }

    /// Begins a snapshot, unless nothing is committed. Returns the index that it will reach.
    pub(crate) fn snapshot(&mut self) -> Option<Index> {
        Some(self.raft().commit())
            .filter(|index| *index > Index::ZERO)
            .inspect(|_| self.snapshots.request())
    }

    /// Returns the next entries for a backup.
    pub(crate) fn excerpt(&self, after: Index) -> Excerpt {
        Excerpt::new(self.raft(), self.snapshots.compaction().latest_index(), after)
    }

    /// Stops the engine. A leader first transfers its leadership.
    pub(crate) fn shutdown(&mut self) {
        if self.lifecycle == Lifecycle::Running {
            self.lifecycle =
                Lifecycle::Transferring(Timer::after(self.cx.settings.election_timeouts(1)));
            match self.cx.raft.successor() {
                Some(successor) => self.cx.raft.transfer_leadership(successor),
                None => self.lifecycle.end_waiting(),
            }
        }
    }

    pub(crate) fn handle_link(&mut self, pid: Pid, link: Link) {
        if link == Link::Up {
            self.space.handle_link_up();
        }
        self.faults.handle_link(pid, link);
        self.members.handle_link(pid, link, &mut self.cx);
    }

    /// Notes that the transport has dropped a packet to a peer.
    pub(crate) fn handle_undeliverable(&mut self, pid: Pid) {
        self.cx.router.members_at(pid).for_each(|member| self.cx.raft.handle_loss(member));
    }

    /// Handles the bytes of a packet that a peer has delivered. They may be anything.
    pub(crate) fn handle_packet(&mut self, pid: Pid, bytes: &Bytes) {
        let keys = self.members.addresses().keys(pid).filter(|_| self.lifecycle.takes_part());
        let Some(keys) = keys else { return };
        let Some(packet) = self.faults.decode(pid, bytes, &self.cx) else { return };
        if let Some(packet) = self.cx.router.admit(Neighbor { pid, keys }, packet, &self.cx.raft) {
            self.dispatch(packet);
        }
    }

    fn dispatch(&mut self, Packet { cluster, from, clock, applied, content, .. }: Packet) {
        let cx = &mut self.cx;
        if cluster == cx.router.cluster() {
            cx.clock.observe(from.member, clock);
            self.members.handle_applied(from.member, applied, &cx.raft);
        }
        match content {
            Content::Raft(message) => self.handle_message(from.member, message),
            Content::Deadline(deadline) => {
                if self.has_room_for_commands() {
                    self.deadlines.handle_deadline(deadline, &mut self.cx);
                }
            }
            Content::Proposal(proposal) => {
                if let Some(response) = self.handle_proposal(proposal) {
                    self.cx.router.respond(from, Content::Retransmit(response));
                }
            }
            Content::Retransmit(request) => self.proposer.handle_retransmit(request),
            Content::InstallSnapshot(chunk, data) => {
                self.snapshots.handle_chunk(from.member, chunk, data.0, cx);
            }
            Content::InstallSnapshotResponse(chunk, result) => {
                self.snapshots.handle_response(from.member, chunk, result, &mut cx.raft);
            }
            Content::Checksums(session, checksums) => {
                self.handle_checksums(from.pid, session, &checksums);
            }
            Content::SetTarget(request) => membership::handle_set_target(request, cx),
            Content::JoinRequest(request) => {
                self.members.handle_join_request((from, cluster), &request, cx);
            }
            Content::JoinResponse(response) => {
                self.members.handle_join_response(from, cluster, response, cx);
            }
            Content::Room(room) => self.space.handle_report(from.member, room, &cx.raft),
            Content::Evict(eviction) => self.retire(eviction),
            Content::StatusRequest(request) => self.handle_status_request(from, request),
            Content::StatusResponse(status) => self.inquiries.handle_response(from.member, *status),
        }
    }

    fn handle_message(&mut self, from: MemberId, message: Message) {
        let has_room = match message.body {
            Body::AppendEntries { .. } => {
                self.snapshots.compaction().accepts_entries(self.raft().log())
            }
            // A short server can lead with its reserve.
            Body::TimeoutNow => {
                self.space.is_short() || !self.snapshots.compaction().blocks(self.raft().log())
            }
            _ => true,
        };
        if has_room {
            self.cx.raft.handle_message(from, message);
        }
    }

    fn handle_proposal(&mut self, proposal: Proposal) -> Option<Retransmit> {
        let is_accepted = match proposal {
            Proposal::OpenSession(_) => self.accepts_proposals(),
            Proposal::Commands(_) | Proposal::Acknowledge { .. } => self.accepts_commands(),
        };
        if !is_accepted {
            return None;
        }
        let now = self.cx.entry_time();
        self.admission.handle_proposal(proposal, &mut self.cx.raft, &self.cx.applying, now)
    }

    fn handle_checksums(&mut self, from: Pid, session: SessionId, checksums: &[Checksum]) {
        let sessions = self.cx.applying.sessions();
        if let Some(different) = self.divergence.handle_checksums(session, checksums, sessions) {
            let entries = different.first.0..=different.last.0;
            self.cx.output.events.push(Event::Divergence { server: from, entries });
        }
        if !self.accepts_proposals() {
            return;
        }
        for outvoted in self.divergence.outvoted(sessions, self.cx.raft.log().membership()) {
            let now = self.cx.entry_time();
            self.admission.mark_diverged(outvoted, &mut self.cx.raft, &self.cx.applying, now);
        }
    }

    pub(crate) fn handle_report(&mut self, report: Report) {
        match report {
            Report::Written { number, .. } => {
                self.cx.raft.handle_written(number);
                self.problems.handle_written();
            }
            Report::WriteDelayed(error) => {
                self.cx.output.events.extend(self.problems.handle_write_error(&error));
            }
            Report::Retired => self.lifecycle.end_waiting(),
            Report::Measured(space) => self.space.handle_measured(space),
            Report::Applied(applied) => {
                self.cx.applying.handle_applied(applied.index);
                self.cx.router.handle_applied(applied.index);
                self.members.handle_applied(self.cx.raft.id(), applied.index, &self.cx.raft);
                self.proposer.handle_answered(applied.answered);
                self.deadlines.handle_applied(applied.deadline);
                self.divergence.handle_applied(applied.checksums);
            }
            Report::Snapshot(report) if self.lifecycle.takes_part() => {
                self.snapshots.handle_report(report, &mut self.cx);
            }
            Report::Snapshot(_) => {}
        }
    }

    /// Ends a turn.
    pub(crate) fn poll_output(&mut self) -> Output {
        if self.lifecycle.takes_part() {
            self.apply_committed();
            self.calls.poll(&mut self.cx);
            self.members.poll(&mut self.cx);
            self.space.poll(&mut self.snapshots, &mut self.cx);
            self.cx.output.gate = self.proposer.poll_gate(self.refusal());
            self.send_proposals();
            self.poll_inquiries();
            if self.has_room_for_commands() {
                self.deadlines.poll(&mut self.cx);
            }
            if let Some(successor) = self.problems.poll_successor(&self.cx.raft) {
                self.cx.raft.transfer_leadership(successor);
            }
            let pause = self.cx.settings.peer_timeout();
            if let Some(successor) =
                self.divergence.poll_successor(&self.cx.raft, self.cx.applying.sessions(), pause)
            {
                self.cx.raft.transfer_leadership(successor);
            }
            self.cx.flush_raft();
            self.snapshots.poll(&mut self.cx);
            self.space.handle_log_jobs(&self.cx.output.log);
            self.send_checksums();
            self.check_lifecycle();
        }
        let cx = &mut self.cx;
        if std::mem::replace(&mut self.reported_leader, cx.leader()) != self.reported_leader {
            cx.output.events.push(Event::Leader(self.reported_leader));
        }
        // Until a restored cluster has its voters, the other servers may run a cluster with later commands.
        if !cx.raft.committed_membership().awaits_voters {
            cx.output.ready_reads = cx.applying.poll_reads(cx.raft.confirmed_read());
        }
        cx.output.packets = cx.router.poll_packets();
        std::mem::take(&mut cx.output)
    }

    /// Returns the latest time for the next turn.
    pub(crate) fn poll_timeout(&self) -> Duration {
        let longest = self.cx.settings.heartbeat_interval();
        if !self.lifecycle.takes_part() {
            return longest;
        }
        let deadline =
            self.deadlines.poll_timeout(&self.cx).filter(|_| self.has_room_for_commands());
        longest.min(self.raft().poll_timeout()).min(deadline.unwrap_or(longest))
    }

    fn apply_committed(&mut self) {
        if let Some(entries) = self.cx.applying.poll_entries(&self.cx.raft) {
            self.snapshots.handle_committed(&entries);
            self.cx.output.apply.push(ApplyJob::Apply(entries));
        }
        self.proposer.handle_committed(self.cx.applying.sessions());
    }

    /// Returns why this server fails commands instead of proposing them.
    fn refusal(&self) -> Option<Refusal> {
        if self.has_diverged() {
            return Some(Refusal::Diverged);
        }
        self.space.refuses_commands(&self.cx).then_some(Refusal::NoSpace)
    }

    fn has_diverged(&self) -> bool {
        self.cx.applying.sessions().has_diverged(self.session())
    }

    fn send_proposals(&mut self) {
        let Some(leader) = self.raft().leader() else { return };
        while !self.raft().is_leader() || self.accepts_own_proposal() {
            let Some(proposal) = self.proposer.poll_proposal(self.cx.raft.term()) else { return };
            if !self.raft().is_leader() {
                self.cx.router.send(leader, Content::Proposal(proposal));
            } else if let Some(request) = self.handle_proposal(proposal) {
                self.proposer.handle_retransmit(request);
            }
        }
    }

    fn send_checksums(&mut self) {
        let Some(checksums) = self.divergence.poll_checksums() else { return };
        for &member in self.cx.raft.log().membership().members.keys() {
            self.cx.router.send(member, Content::Checksums(self.session(), checksums.clone()));
        }
    }

    fn check_lifecycle(&mut self) {
        if self.raft().committed_membership().removed.contains(&self.raft().id()) {
            self.retire(Eviction::Removed);
        } else if self.proposer.has_ended() {
            // The responses would belong to the commands of the other process.
            self.cx.output.apply.clear();
            self.lifecycle = Lifecycle::Stopped(Stop::SessionEnded);
        } else if !self.raft().is_leader() {
            self.lifecycle.end_waiting();
        }
    }

    fn retire(&mut self, eviction: Eviction) {
        let timer = Timer::after(self.cx.settings.election_timeouts(MAX_RETIREMENT));
        self.lifecycle = Lifecycle::Retiring(eviction, timer);
        self.cx.output.log.push(LogJob::Retire);
    }

    /// Returns whether this server leads, and can append a probe or the opening of a session.
    fn accepts_proposals(&self) -> bool {
        let raft = self.raft();
        let has_room = self.snapshots.compaction().has_reserve(raft.log());
        raft.accepts_proposals() && !raft.log().membership().awaits_voters && has_room
    }

    fn accepts_commands(&self) -> bool {
        self.accepts_proposals() && self.has_room_for_commands()
    }

    fn accepts_own_proposal(&self) -> bool {
        if self.proposer.is_opening() { self.accepts_proposals() } else { self.accepts_commands() }
    }

    /// The reserve of the log opens only when this server is short, since the proposers then spare it.
    fn has_room_for_commands(&self) -> bool {
        let compaction = self.snapshots.compaction();
        if self.space.is_short() {
            compaction.has_reserve_for_commands(self.raft().log())
        } else {
            !compaction.is_log_full(self.raft().log())
        }
    }
}
