//! Makes all decisions of a server, without I/O, a clock or threads.
//!
//! A *turn* begins with [`tick`](Engine::tick), continues with any number of inputs, and ends with
//! [`poll_output`](Engine::poll_output). The engine passes each input to the part that is
//! responsible for it.
//!
//! A *part* is one of the components that `Engine` has as fields, such as `Calls` or `Router`. Each
//! part owns its state, and a method that needs another part borrows that part as an argument. No
//! part appends to the log itself. Instead, a part returns the entries that it wants to append, and
//! [`Engine::append`] appends them.
//!
//! # Invariants
//!
//! Each part states its invariants, and checks them in one of three ways:
//!
//! - `assert!` stops the server. It protects the data from a bug in this process, and no input can
//!   make it fail.
//! - `debug_assert!` checks bookkeeping that cannot endanger data. It is also used for rules that
//!   could fail on all servers at once, because an `assert!` would then stop the whole cluster.
//! - `check_invariants` checks relations between several fields or parts. Only the simulation calls
//!   it, after each turn. `tests/audit.rs` also compares the state of the parts with the jobs and
//!   reports of all earlier turns.

mod apply_queue;
mod calls;
mod clock;
mod deadlines;
mod divergence;
mod health;
mod leadership;
mod lifecycle;
mod membership;
pub(crate) mod output;
pub(crate) mod packet;
mod proposals;
mod refusal;
mod routing;
mod settings;
mod snapshots;
mod space;
mod status;
#[cfg(test)]
pub(crate) mod tests;
mod timer;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use raft_cluster::Pid;

use self::apply_queue::ApplyQueue;
pub(crate) use self::calls::Call;
use self::calls::Calls;
pub use self::calls::ReconfigureUntil;
use self::clock::Clock;
use self::deadlines::Deadlines;
use self::divergence::Divergence;
use self::health::{Availability, Conditions, Faults, Inquiries, Problems};
pub(crate) use self::health::{ConnectivityFault, PeerFault, Question, TransportFault};
use self::leadership::Leadership;
use self::lifecycle::Lifecycle;
pub(crate) use self::lifecycle::Stop;
pub(crate) use self::membership::Link;
use self::membership::Members;
use self::output::{ApplyJob, JobResult, LogJob, LogWrite, Output, Receipt, SnapshotReport};
pub(crate) use self::output::{CallError, CallId, InquiryResult};
pub(crate) use self::packet::InquiryId;
use self::packet::{
    Baseline, Chunk, ChunkResult, Content, Eviction, Fitness, Goal, Packet, PeerIdentity, Proposal,
    SetTarget, StatusRequest, StatusResponse, Versions,
};
use self::proposals::{FlowControl, HeldCommands, ProposalFilter, Proposer};
pub(crate) use self::refusal::{GateChange, Refusal};
use self::routing::{Neighbor, Router};
pub(crate) use self::settings::{MAX_COMMAND, Settings, Setup};
use self::snapshots::SnapshotCoordinator;
use self::space::{Space, Work};
use self::timer::Timer;
use crate::backup::LogExcerpt;
use crate::consensus::{Body, Log, Message, Raft, ReadNumber, Write};
use crate::encoding::Slice;
use crate::entry::{CommandBatch, OpenSession, Payload};
use crate::event::Event;
use crate::id::{Index, MemberId, SessionId};
use crate::machine::{Applied, Checksum, Deadline, StoredSnapshot};
use crate::membership::Servers;
use crate::status::{ClusterStatus, Condition, ConditionKind, Plan, ReconfigureError};
use crate::storage::{Recovered, Retention};
use crate::timestamp::Timestamp;

/// How long a server that was evicted from the cluster waits for the log thread to mark the data
/// directory as retired. The unit is election timeouts. After this time, the server stops even if
/// the directory has not been marked.
const MAX_RETIREMENT: u32 = 20;

/// The padding of a link test, the packet with which servers test their direct links. It makes the
/// test larger than a jumbo frame. A link with a wrong MTU still carries small packets such as
/// heartbeats, so only a large packet reveals the fault.
const LINK_TEST_PADDING: &[u8] = &[0; 10_000];

#[derive(Debug)]
pub(crate) struct Engine {
    settings: Settings,
    lifecycle: Lifecycle,
    raft: Raft,
    clock: Clock,
    router: Router,
    applying: ApplyQueue,
    members: Members,
    snapshots: SnapshotCoordinator,
    space: Space,
    leadership: Leadership,
    proposer: Proposer,
    proposal_filter: ProposalFilter,
    flow_control: FlowControl,
    calls: Calls,
    deadlines: Deadlines,
    divergence: Divergence,
    conditions: Conditions,
    problems: Problems,
    faults: Faults,
    inquiries: Inquiries,
    /// Whether the state machine has applied the entry that opened this process's session. That
    /// entry was appended after the process started. Once it is applied, the state machine has
    /// therefore caught up with everything that was committed before the start.
    has_applied_session: bool,
    /// The leader that the last `Event::Leader` announced to the application.
    reported_leader: Option<Pid>,
    /// The limits for keeping old log segments on disk, as they were last sent to the log thread.
    retention: Option<Retention>,
    /// The output that the current turn has produced so far.
    output: Output,
}

/// Startup, and access to the engine's state.
impl Engine {
    /// Creates an engine from the recovered content of a data directory. The engine's first output
    /// tells the transport which peers to connect to.
    pub(crate) fn new(
        mut setup: Setup,
        recovered: Recovered,
        snapshot: Option<StoredSnapshot>,
    ) -> Self {
        setup.is_join_only |= recovered.is_join_only;
        let member = recovered.member;
        let settings = setup.settings.clone();
        let mut random = Rng::with_seed(setup.seed);

        let mut log = Log::default();
        let mut applying = ApplyQueue::new(settings.confirmed_reads);
        let mut output = Output::default();
        if let Some(snapshot) = snapshot {
            log = snapshot.empty_log().with_compacted(snapshot.header.terms.clone());
            applying.handle_snapshot(&snapshot);
            output.apply.push(ApplyJob::LoadSnapshot(snapshot));
        }
        for entry in recovered.entries {
            log.push(entry);
        }
        if let Some(corruption) = recovered.corruption {
            let message =
                format!("{corruption}; the server rejoins as a new member; check the disk");
            output.incidents.push(Condition::warning(ConditionKind::Corruption, message));
        }

        let raft = Raft::new(member, settings.raft.clone(), recovered.state, log, random.u64(..));
        let mut router = Router::new(PeerIdentity { pid: setup.pid, member }, settings.clone());
        router.handle_membership(raft.log().membership());
        let session = SessionId { member, nonce: random.u64(..) };
        let open = OpenSession {
            session,
            replaces: None,
            key: setup.key.clone(),
            version: setup.version,
            protocol: Versions::OWN.newest,
        };
        Self {
            lifecycle: Lifecycle::start(&setup, raft.log(), applying.sessions().clone()),
            clock: Clock::new(member, settings.peer_timeout()),
            members: Members::new(&setup, &raft, random),
            snapshots: SnapshotCoordinator::new(recovered.snapshot, settings.clone()),
            space: Space::new(settings.clone()),
            leadership: Leadership::new(setup.leader_priority, settings.clone()),
            proposer: Proposer::new(open, settings.clone()),
            proposal_filter: ProposalFilter::default(),
            flow_control: FlowControl::new(settings.clone(), &raft),
            calls: Calls::new(settings.heartbeat_interval()),
            deadlines: Deadlines::new(settings.heartbeat_interval()),
            divergence: Divergence::new(session, settings.kept_checksums),
            conditions: Conditions::new(),
            problems: Problems::new(settings.clone()),
            faults: Faults::new(&settings),
            inquiries: Inquiries::new(settings.clone(), session.nonce),
            has_applied_session: false,
            reported_leader: None,
            retention: None,
            settings,
            raft,
            router,
            applying,
            output,
        }
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.settings
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns a lower bound for the timestamp that the next log entry will get.
    pub(crate) fn cluster_time(&self) -> Timestamp {
        self.clock.lower_bound(&self.raft)
    }

    pub(crate) fn session(&self) -> SessionId {
        self.proposer.session()
    }

    /// Returns why the engine stopped. A stopped engine needs no further turns.
    pub(crate) fn stopped(&self) -> Option<Stop> {
        if let Lifecycle::Stopped(stop) = self.lifecycle { Some(stop) } else { None }
    }

    /// Returns the committed target, which is the list of servers that the cluster should have.
    pub(crate) fn target(&self) -> Servers {
        self.raft.committed_membership().target.clone()
    }

    /// Returns the steps that a membership change to `servers` would take. This is a dry run, which
    /// changes nothing.
    pub(crate) fn plan(
        &self,
        servers: Servers,
        status: &ClusterStatus,
    ) -> Result<Plan, ReconfigureError> {
        let mut unhealthy: Vec<MemberId> = self.leadership.unhealthy_members().collect();
        if self.router.announced_fitness().is_unhealthy() {
            unhealthy.push(self.raft.id());
        }
        membership::dry_run(
            servers,
            status,
            self.availability(),
            &unhealthy,
            &self.raft,
            self.applying.sessions(),
        )
    }

    /// Returns a copy of the next few log entries after the index `after`. A backup calls this
    /// repeatedly to copy the log piece by piece.
    pub(crate) fn excerpt(&self, after: Index) -> LogExcerpt {
        let snapshot = self.snapshots.compaction().latest_index();
        LogExcerpt::new(&self.raft, snapshot, after, self.settings.excerpt_entries)
    }

    fn availability(&self) -> Availability {
        Availability {
            broken_links: self.router.broken_links(),
            low_on_space: self.space.below_quorum(&self.raft, &self.router),
        }
    }
}

/// The start of a turn, and the requests of the application.
impl Engine {
    /// Begins a turn, and advances all timers by `elapsed`, the time since the previous turn. The
    /// engine does not rely on either argument being accurate: `wall_clock` can be set to any date,
    /// and `elapsed` comes from a monotonic clock that can jump.
    pub(crate) fn tick(&mut self, elapsed: Duration, wall_clock: Timestamp) {
        let reading = self.clock.tick(elapsed, wall_clock, self.raft.log());
        let reading = self.clock.announced(reading, &self.raft);
        self.calls.tick(elapsed);
        self.faults.tick(elapsed);
        self.inquiries.tick(elapsed);

        // Cap the elapsed time for the remaining timers. If the process was paused for a long time,
        // these timers would otherwise expire before the engine has handled the packets that
        // arrived during the pause.
        let elapsed = elapsed.min(2 * self.settings.heartbeat_interval());
        self.raft.tick(elapsed);
        self.conditions.tick(elapsed);
        self.router.tick(elapsed, reading);
        // A server that has neither a leader nor any data forgets which cluster it belongs to, so
        // that it can join another one. This is needed when the server that bootstrapped the
        // cluster loses the only copy of the first log entry. That cluster cannot continue, and the
        // servers must bootstrap a new one.
        //
        // The start of a turn is a safe moment for this, because Raft has no pending output that
        // could be sent to the next cluster by mistake. Raft keeps its term and its vote, in case
        // the old cluster continues after all.
        if self.raft.leader().is_none() {
            self.router.leave_if_empty();
        }
        self.lifecycle.tick(elapsed);
        self.members.tick(elapsed);
        self.snapshots.tick(elapsed);
        self.space.tick(elapsed);
        self.leadership.tick(elapsed);
        self.proposer.tick(elapsed);
        self.flow_control.tick(elapsed, self.applying.progress(), &self.raft);
        self.deadlines.tick(elapsed);
        self.divergence.tick(elapsed);
        self.problems.keep_pace_setters(&self.raft, &self.router);
        self.problems.tick(
            elapsed,
            &self.raft,
            &self.applying,
            &self.snapshots,
            self.proposer.pending(),
            self.full_logs(),
        );
    }

    /// Returns the reachable voters whose logs are full, and this server if its own log is.
    fn full_logs(&self) -> Vec<Pid> {
        let membership = self.raft.log().membership();
        let mut members: Vec<MemberId> = self.leadership.members_with_full_log().collect();
        members.retain(|&id| membership.is_voter(id) && self.router.reaches_member(id));
        if self.router.announced_fitness() == Fitness::LogFull {
            members.push(self.raft.id());
        }
        membership.pids(members)
    }

    /// Queues a batch of this process's commands, which the engine will propose to the leader.
    pub(crate) fn propose(&mut self, batch: CommandBatch) {
        self.proposer.push(batch);
    }

    /// Begins a linearizable read, and returns its number. The read may run once
    /// [`Output::ready_reads`] reaches that number.
    pub(crate) fn read(&mut self) -> ReadNumber {
        self.raft.read_index()
    }

    /// Begins an operator's call, such as a membership change. A later turn returns the result in
    /// [`Output::replies`], unless the engine stops first.
    pub(crate) fn call(&mut self, call: Call, timeout: Duration) -> CallId {
        let read = self.raft.read_index();
        self.calls.begin(call, timeout, read)
    }

    /// Starts an inquiry, which asks all members for their status. Returns the id under which the
    /// result will appear in [`Output::answers`].
    pub(crate) fn inquire(&mut self, question: Question, timeout: Duration) -> InquiryId {
        self.inquiries.begin(question, timeout)
    }

    /// Requests a snapshot, and returns the current commit index, which the snapshot will include.
    /// Returns `None` if nothing is committed yet.
    pub(crate) fn snapshot(&mut self) -> Option<Index> {
        let commit = self.raft.commit();
        if commit == Index::ZERO {
            return None;
        }
        self.snapshots.request();
        Some(commit)
    }

    /// Stops the engine. A leader first transfers its leadership.
    pub(crate) fn shutdown(&mut self) {
        if self.lifecycle == Lifecycle::Running {
            let timer = Timer::after(self.settings.election_timeouts(1));
            self.lifecycle = Lifecycle::Transferring(timer);
        }
    }
}

/// Input from the transport.
impl Engine {
    pub(crate) fn handle_link(&mut self, pid: Pid, link: Link) {
        if link == Link::Up {
            self.space.handle_link_up();
        }
        self.faults.handle_link(pid, link);
        // Ignore a server that is no longer a peer. The transport may have reported this event
        // before the peer was removed.
        if self.members.addresses().keys(pid).is_none() {
            return;
        }
        self.members.handle_link(pid, link);
        match link {
            Link::Up => self.router.handle_connected(pid),
            Link::OneWay | Link::Down => self.handle_disconnected(pid),
        }
    }

    /// Records that the direct link to a peer is down. If another server can still relay packets to
    /// that peer, Raft is told only that some packets may have been lost, not that the peer is
    /// down. This keeps a follower from campaigning against a leader that it can still reach.
    fn handle_disconnected(&mut self, pid: Pid) {
        self.router.handle_disconnected(pid);
        let has_detour = self.router.reaches(pid);
        for member in self.router.members_at(pid) {
            if has_detour {
                self.raft.handle_loss(member);
            } else {
                self.raft.handle_peer_down(member);
            }
        }
    }

    /// Records that the transport dropped a packet to a peer.
    pub(crate) fn handle_undeliverable(&mut self, pid: Pid) {
        for member in self.router.members_at(pid) {
            self.raft.handle_loss(member);
        }
    }

    pub(crate) fn handle_transport_fault(&mut self, fault: TransportFault) {
        self.faults.handle_transport_fault(fault);
    }

    /// Handles a packet that the peer `pid` delivered. The bytes are untrusted, and may be
    /// malformed.
    pub(crate) fn handle_packet(&mut self, pid: Pid, bytes: &Bytes) {
        if !self.lifecycle.takes_part() {
            return;
        }
        let Some(keys) = self.members.addresses().keys(pid) else { return };
        let Some(versions) = Versions::of_sender(bytes) else { return };
        self.faults.handle_versions(pid, versions);
        // Drop a malformed packet. The protocol recovers as it does from any lost packet.
        let Ok(packet) = Packet::decode(bytes) else { return };
        let membership = self.raft.log().membership();
        let sessions = self.applying.sessions();
        self.faults.handle_packet(&packet, self.router.cluster(), membership, sessions);
        let sender = packet.from.pid;
        let cluster = packet.cluster;
        match self.router.admit(Neighbor { pid, keys }, packet, &self.raft) {
            Some(packet) => self.dispatch(pid, packet),
            None if sender == self.router.pid() => {}
            None => self.members.handle_unadmitted(sender, cluster, &self.raft),
        }
    }

    fn dispatch(&mut self, via: Pid, packet: Packet) {
        let Packet { cluster, from, clock, applied, progress, fitness, unlinked, content, .. } =
            packet;
        if cluster == self.router.cluster() {
            self.clock.observe(from.member, clock);
            self.flow_control.handle_progress(from.member, progress, &self.raft);
            // Treat an unhealthy member, such as one that is about to stop, as if it had applied no
            // entries. This has two effects: the leader does not promote that member to a voter,
            // and this server ignores that member when it checks whether its own state machine is
            // lagging.
            let applied = if fitness.is_unhealthy() { Index::ZERO } else { applied };
            self.members.handle_applied(from.member, applied, &self.raft);
            self.problems.handle_applied_elsewhere(from.member, applied);
            self.leadership.handle_fitness(from.member, fitness, &self.raft);
            self.router.handle_unlinked(from.member, &unlinked);
        }
        match content {
            Content::Raft(message) => self.handle_message(from.member, message),
            Content::Deadline(deadline) => self.handle_reminder(deadline),
            Content::Proposal(proposal) => self.handle_proposal(Some(from), proposal),
            Content::Retransmit(request) => self.proposer.handle_retransmit(request),
            Content::InstallSnapshot(chunk, data) => self.handle_chunk(from.member, chunk, data.0),
            Content::InstallSnapshotResponse(chunk, result) => {
                self.snapshots.handle_response(from.member, chunk, result, &mut self.raft);
            }
            Content::Checksums(session, checksums) => {
                self.handle_checksums(session, &checksums);
            }
            Content::SetTarget(request) => self.handle_set_target(request),
            Content::JoinRequest(request) => self.members.handle_join_request(
                from,
                cluster,
                &request,
                &self.raft,
                self.applying.sessions(),
                &mut self.router,
            ),
            Content::JoinResponse(response) => {
                let answer = self.members.handle_join_response(from, cluster, response, &self.raft);
                if let Some(answer) = answer {
                    self.router.respond(from, Content::JoinRequest(answer));
                }
            }
            Content::FreeSpace(free_space) => {
                self.space.handle_report(from.member, free_space, &self.raft);
            }
            Content::Evict(eviction) => self.retire(eviction),
            Content::StatusRequest(request) => {
                let response = self.handle_status_request(request);
                self.router.respond(from, Content::StatusResponse(response.into()));
            }
            Content::StatusResponse(status) => self.inquiries.handle_response(from.member, *status),
            Content::LinkTest(_) if via == from.pid => self.inquiries.handle_link_test(from.member),
            Content::LinkTest(_) => {}
        }
    }

    fn handle_message(&mut self, from: MemberId, message: Message) {
        match message.body {
            // Drop entries for which the log has no room. The leader will retransmit them.
            Body::AppendEntries { .. } if !self.has_space_for(Work::Replication) => {}
            // Ignore the leader's request to take over if this server cannot lead, because it is
            // stopping or its log is full. The leader may have chosen this server based on outdated
            // information, and will try another voter.
            Body::TimeoutNow if !self.fitness().can_lead() => {}
            _ => self.raft.handle_message(from, message),
        }
    }

    fn handle_reminder(&mut self, deadline: Deadline) {
        if !self.serves_deadlines() {
            return;
        }
        let decision = self.deadlines.handle_reminder(deadline, &self.raft, &self.clock);
        self.follow_deadline(decision);
    }

    /// Handles a proposal from the server `from`, or from this server if `from` is `None`. The
    /// proposal is dropped unless this server is the leader and can accept it.
    fn handle_proposal(&mut self, from: Option<PeerIdentity>, proposal: Proposal) {
        let is_accepted = match proposal {
            Proposal::OpenSession(_) => self.accepts_proposals(),
            Proposal::Commands(_) | Proposal::Acknowledge { .. } => self.accepts_commands(),
        };
        if !is_accepted {
            return;
        }
        match proposal {
            Proposal::Commands(commands) if self.flow_control.is_holding() => {
                let membership = self.raft.log().membership();
                self.flow_control.push(HeldCommands { from, commands }, membership);
            }
            proposal => self.append_proposal(from, proposal),
        }
    }

    /// Appends the parts of a proposal that are not in the log yet. If earlier commands of the same
    /// session have not arrived, the leader cannot append the proposal, and asks the proposing
    /// server to retransmit the missing commands.
    fn append_proposal(&mut self, from: Option<PeerIdentity>, proposal: Proposal) {
        let admitted = self.proposal_filter.admit(proposal, &self.raft, &self.applying);
        self.append(admitted.entries);
        match (admitted.gap, from) {
            (Some(request), Some(from)) => self.router.respond(from, Content::Retransmit(request)),
            (Some(request), None) => self.proposer.handle_retransmit(request),
            (None, _) => {}
        }
    }

    fn handle_chunk(&mut self, from: MemberId, chunk: Chunk, data: Bytes) {
        if !self.raft.needs_snapshot(chunk.snapshot.last) {
            self.router.send(from, Content::InstallSnapshotResponse(chunk, ChunkResult::Done));
            return;
        }
        // Accept a snapshot chunk only if it comes from the leader, and only if the state machine
        // has finished loading the previous snapshot. Without the second condition, open snapshot
        // files could pile up in the queue of a slow state machine.
        if self.raft.leader() == Some(from) && !self.applying.is_loading_snapshot() {
            self.snapshots.handle_chunk(from, chunk, data, &mut self.output);
        }
    }

    fn handle_checksums(&mut self, session: SessionId, checksums: &[Checksum]) {
        let sessions = self.applying.sessions();
        self.divergence.handle_checksums(session, checksums, sessions);
        if !self.accepts_proposals() {
            return;
        }
        for outvoted in self.divergence.outvoted(sessions, self.raft.log().membership()) {
            if let Some(mark) =
                self.proposal_filter.admit_mark(outvoted, &self.raft, &self.applying)
            {
                self.append([mark]);
            }
        }
    }

    fn handle_set_target(&mut self, request: SetTarget) {
        if let Some(entry) = membership::admit_target(request, &self.raft) {
            self.append([entry]);
        }
    }

    fn handle_status_request(&mut self, request: StatusRequest) -> StatusResponse {
        if request.tests_links {
            let test = Content::LinkTest(Slice(Bytes::from_static(LINK_TEST_PADDING)));
            self.router.send_to_members(self.raft.log().membership(), &test);
        }
        let mut response = self.response(request);
        response.baseline = match request.goal {
            Some(Goal::Committed) if self.raft.is_leader() && self.raft.is_caught_up() => {
                Some(self.baseline(self.raft.commit()))
            }
            Some(Goal::Canary) if self.accepts_proposals() => {
                self.append([Payload::Noop]);
                Some(self.baseline(self.raft.log().last().index))
            }
            // A change that was stuck when `can_stop` got its baseline may have resumed since.
            None if request.tests_links && self.is_leading_a_change() => {
                Some(self.baseline(self.raft.log().last().index))
            }
            Some(Goal::Committed | Goal::Canary) | None => None,
        };
        response
    }

    fn is_leading_a_change(&self) -> bool {
        self.raft.is_leader() && self.members.are_changing(&self.raft)
    }

    fn baseline(&self, index: Index) -> Baseline {
        let voters = self.raft.log().membership().voters_by_pid();
        let is_changing = self.members.are_changing(&self.raft);
        Baseline { term: self.raft.term(), index, voters, is_changing }
    }
}

/// Input from the workers.
impl Engine {
    pub(crate) fn handle_report(&mut self, report: JobResult) {
        match report {
            JobResult::Written { number, .. } => {
                self.raft.handle_written(number);
                self.problems.handle_written();
            }
            JobResult::WriteDelayed(error) => self.problems.handle_write_error(&error),
            JobResult::Retired => self.lifecycle.end_waiting(),
            JobResult::Measured(usage) => self.space.handle_measured(usage),
            JobResult::Applied(applied) => self.handle_applied(&applied),
            JobResult::Snapshot(report) => self.handle_snapshot_report(report),
            JobResult::Conditions(kind, current) => self.conditions.handle_external(kind, current),
        }
    }

    /// Records the index of the last command that the state machine has completed. The state
    /// machine receives commands in jobs, but this index is updated even in the middle of a job, so
    /// that the engine does not mistake a long job for a hang.
    pub(crate) fn handle_progress(&mut self, index: Index) {
        self.applying.handle_progress(index);
        self.router.handle_progress(index);
    }

    fn handle_applied(&mut self, applied: &Applied) {
        self.has_applied_session = applied.has_session;
        self.applying.handle_applied(applied.index);
        self.router.handle_applied(applied.index);
        self.members.handle_applied(self.raft.id(), applied.index, &self.raft);
        self.proposer.handle_answered(applied.answered);
        self.deadlines.handle_applied(applied.deadline);
        self.divergence.handle_applied(applied.checksums);
    }

    fn handle_snapshot_report(&mut self, report: SnapshotReport) {
        if !self.lifecycle.takes_part() {
            return;
        }
        let output = &mut self.output;
        match report {
            SnapshotReport::Captured(result) => self.snapshots.handle_captured(result, output),
            SnapshotReport::Written(result) => {
                let dispatched = self.applying.dispatched();
                self.snapshots.handle_written(result, dispatched, &mut self.raft, output);
            }
            SnapshotReport::Verified { snapshot, offset, result } => {
                self.snapshots.handle_verified(snapshot, offset, result, output);
            }
            SnapshotReport::Unreadable => self.snapshots.handle_unreadable(),
            SnapshotReport::EntriesRead { wanted, entries } => {
                self.snapshots.handle_entries_read(wanted, entries, &mut self.raft, output);
            }
            SnapshotReport::ChunkRead { to, chunk, data } => {
                self.snapshots.handle_chunk_read(to, chunk, data, &mut self.router, output);
            }
            SnapshotReport::ChunkWritten { from, chunk, result } => {
                self.handle_chunk_written(from, chunk, result);
            }
        }
    }

    fn handle_chunk_written(&mut self, from: MemberId, chunk: Chunk, result: io::Result<Receipt>) {
        self.snapshots.handle_chunk_written(&result, &mut self.output);
        let result = match result {
            Ok(Receipt::Respond(result)) => result,
            Ok(Receipt::Complete(snapshot)) => {
                self.install(snapshot);
                ChunkResult::Done
            }
            // Send no response. The leader will notice that the chunk is missing, and retransmit
            // it.
            Err(_) => return,
        };
        self.router.send(from, Content::InstallSnapshotResponse(chunk, result));
    }

    /// Replaces the log with a snapshot that this server has received and made durable. Does
    /// nothing if the server no longer needs the snapshot, because its log caught up during the
    /// transfer.
    fn install(&mut self, snapshot: StoredSnapshot) {
        let last = snapshot.id.last;
        if !self.raft.needs_snapshot(last) {
            return;
        }
        // Queue the pending writes of the old log first. The log thread runs its jobs in order, and
        // must finish those writes before the `Compact` job below replaces the old log on disk.
        self.flush_raft();
        self.raft.install_snapshot(snapshot.empty_log());
        self.snapshots.handle_installed();
        self.applying.handle_snapshot(&snapshot);
        self.output.log.push(LogJob::Compact(last));
        self.output.apply.push(ApplyJob::LoadSnapshot(snapshot));
        self.output.events.push(Event::SnapshotReceived(last.index.position()));
    }
}

/// The end of a turn.
impl Engine {
    /// Ends a turn, and returns the packets, jobs and events that it produced.
    pub(crate) fn poll_output(&mut self) -> Output {
        if self.lifecycle.takes_part() {
            self.poll_parts();
        }
        let leader = self.router.leader(&self.raft);
        if leader != self.reported_leader {
            self.reported_leader = leader;
            self.output.events.push(Event::Leader(leader));
        }
        self.poll_conditions();
        // A cluster that was restored from a backup serves no linearizable reads until a majority
        // of the voters in its server list has joined. Until then, the servers that have not joined
        // may still be running the old cluster. The old cluster has commands that the backup lacks,
        // so a read from the restored cluster could be stale.
        if !self.raft.committed_membership().awaits_voters {
            self.output.ready_reads = self.applying.poll_reads(self.raft.confirmed_read());
        }
        self.output.packets = self.router.poll_packets();
        std::mem::take(&mut self.output)
    }

    /// Returns the maximum time that the caller may wait before it begins the next turn.
    pub(crate) fn poll_timeout(&self) -> Duration {
        let longest = self.settings.heartbeat_interval();
        if !self.lifecycle.takes_part() {
            return longest;
        }
        let timeout = longest.min(self.raft.poll_timeout());
        match self.deadlines.poll_timeout(&self.raft, &self.clock) {
            Some(deadline) if self.serves_deadlines() => timeout.min(deadline),
            _ => timeout,
        }
    }

    /// Lets each part act on the input of this turn. The order matters:
    ///
    /// 1. `apply_committed` runs first, because it updates the sessions and the size of the
    ///    committed entries, which later steps read.
    /// 2. `poll_calls` runs before `poll_members`, because only one membership entry can be
    ///    uncommitted at a time. Otherwise an operator's new target could have to wait behind every
    ///    step towards the old target.
    /// 3. `poll_space` runs before the log retention, the refusal of commands and the fitness are
    ///    computed, because all three depend on the free space.
    /// 4. `poll_gate`, which begins or ends the refusal of commands, runs before `send_proposals`,
    ///    because a batch that was sent to the leader can no longer be refused.
    /// 5. The state machine's deadlines are polled after the other steps that append entries. When
    ///    a deadline is due, the leader appends an empty entry to trigger it, but that is
    ///    unnecessary if an earlier step has just appended an entry.
    /// 6. `poll_leadership` runs after all appends, because a leader accepts no entries once it has
    ///    begun a transfer.
    /// 7. `flush_raft` runs after all appends. It also runs after `poll_leadership`, because that
    ///    step updates this server's fitness to lead, which every packet carries. Afterwards,
    ///    `Space` subtracts the size of the new log write from the free disk space.
    /// 8. `check_lifecycle` runs last. If it ran before `poll_leadership`, a leader that is
    ///    shutting down would see no transfer in progress, conclude that it has no successor, and
    ///    exit. `check_lifecycle` may also retire the server or discard the state machine's jobs,
    ///    and no step may add a job after that.
    fn poll_parts(&mut self) {
        self.apply_committed();
        self.poll_calls();
        self.poll_members();
        self.poll_space();
        self.poll_retention();
        self.output.gate = self.proposer.poll_gate(self.refusal());
        self.send_proposals();
        self.poll_flow_control();
        self.poll_inquiries();
        if self.serves_deadlines() {
            let decision = self.deadlines.poll(&self.raft, &self.clock);
            self.follow_deadline(decision);
        }
        self.poll_leadership();

        // All entries of this turn have been appended by now, so they can share one disk write, and
        // one packet to each follower.
        self.flush_raft();
        let dispatched = self.applying.dispatched();
        self.snapshots.poll(dispatched, &mut self.raft, &mut self.router, &mut self.output);
        self.space.handle_log_jobs(&self.output.log);
        if let Some(checksums) = self.divergence.poll_checksums() {
            let content = Content::Checksums(self.session(), checksums);
            self.router.send_to_members(self.raft.log().membership(), &content);
        }
        self.check_lifecycle();
    }

    fn apply_committed(&mut self) {
        if let Some(entries) = self.applying.poll_entries(&self.raft) {
            self.snapshots.handle_committed(&entries);
            self.output.apply.push(ApplyJob::Apply(entries));
        }
        self.proposer.handle_committed(self.applying.sessions());
    }

    fn poll_calls(&mut self) {
        let leader = self.router.leader(&self.raft);
        for decision in self.calls.poll(&self.raft, self.applying.sessions(), leader) {
            match decision {
                calls::Decision::Reply(id, result) => self.output.replies.push((id, result)),
                calls::Decision::TransferLeadership(to) => self.raft.transfer_leadership(to),
                calls::Decision::SetTarget(request) => self.handle_set_target(request),
                calls::Decision::AskLeader(leader, request) => {
                    self.router.send(leader, Content::SetTarget(request));
                }
            }
        }
    }

    fn poll_members(&mut self) {
        if let Some(first) = self.members.poll_bootstrap(self.router.cluster()) {
            let now = self.clock.entry_time(&first);
            self.raft.bootstrap(first, now);
        }
        self.members.poll(&self.raft, &mut self.router, &mut self.output);
        if self.raft.can_change_membership() {
            let availability = self.availability();
            let sessions = self.applying.sessions();
            if let Some(entry) =
                self.members.poll_entry(&availability, &self.raft, &self.router, sessions)
            {
                self.append([entry]);
            }
        }
        if let Some(change) = self.members.poll_peers(&self.raft) {
            self.output.peers = Some(change.peers);
            for pid in change.dropped {
                self.handle_disconnected(pid);
            }
        }
    }

    fn poll_space(&mut self) {
        self.space.update(&self.snapshots, &self.raft);
        if self.space.wants_snapshot(&self.snapshots) {
            self.snapshots.hurry();
        }
        if let Some(free_space) = self.space.poll_report() {
            self.router
                .send_to_members(self.raft.log().membership(), &Content::FreeSpace(free_space));
        }
    }

    fn poll_conditions(&mut self) {
        for incident in self.output.incidents.drain(..) {
            self.conditions.handle_incident(incident);
        }
        if self.conditions.poll_comparison() {
            self.clock.settle_lead(&self.raft);
            let current = self.conditions();
            let changes = self.conditions.compare(current);
            self.output.events.extend(changes);
        }
    }

    fn poll_leadership(&mut self) {
        let fitness = self.fitness();
        let has_space = !self.space.is_low_on_space();
        // A server that is draining its clients before a shutdown announces itself as unhealthy, so
        // that the other servers do not rely on it.
        //
        // However, a draining leader uses its real fitness below, so that it does not hand over the
        // leadership early. The application's background workers keep running on this server until
        // the shutdown. If a successor took over now, it would start its own workers, and both
        // servers would do the same work.
        let is_draining = self.conditions.remembered().any(|it| it.kind == ConditionKind::Stopping);
        let announced =
            if is_draining { fitness.min(Fitness::Unhealthy { has_space }) } else { fitness };
        let was_log_full = self.router.announced_fitness() == Fitness::LogFull;
        self.router.handle_fitness(announced);

        let free_space = self.space.own_free_space();
        // Followers rarely send each other packets, but each of them must know whether a full log
        // explains a stall. So send all members a report, which carries the new fitness.
        if was_log_full != (announced == Fitness::LogFull) {
            let report = Content::FreeSpace(free_space);
            self.router.send_to_members(self.raft.log().membership(), &report);
        }
        if let Some(successor) = self.leadership.poll(fitness, free_space, &self.raft) {
            self.raft.transfer_leadership(successor);
        }
    }

    /// Returns this server's fitness, a rating of how suitable it is as the leader. Servers
    /// announce their fitness in every packet, and a leader uses the ratings to decide whether to
    /// hand over, and to which server.
    fn fitness(&self) -> Fitness {
        let Self { raft, applying, snapshots, space, .. } = self;
        if self.lifecycle != Lifecycle::Running {
            Fitness::Stopping
        } else if !self.has_space_for(Work::Leadership) {
            Fitness::LogFull
        } else if applying.sessions().has_diverged(self.session()) {
            Fitness::Diverged
        } else if self.problems.own_problem(raft, applying, snapshots, space).is_some() {
            Fitness::Unhealthy { has_space: !space.is_low_on_space() }
        } else if space.is_low_on_space() {
            Fitness::LowOnSpace
        } else {
            Fitness::Fit { priority: self.leadership.priority(raft) }
        }
    }

    /// Tells the log thread how many bytes of old segments to keep for lagging followers. These
    /// segments are not needed for safety, so they are the first thing to delete when space is
    /// scarce.
    fn poll_retention(&mut self) {
        // Treat write errors like a full disk. This is because an exhausted disk quota does not
        // show up in the measured free space, and can only be noticed when a write fails.
        let has_error = self.problems.has_write_error() || self.snapshots.have_write_error();
        let retention = if self.space.is_disk_almost_full() || has_error {
            Retention::NOTHING
        } else {
            self.snapshots.retention(self.space.reserved_bytes())
        };
        if self.retention != Some(retention) {
            self.retention = Some(retention);
            self.output.log.push(LogJob::Retain(retention));
        }
    }

    /// Returns why this server rejects new commands instead of proposing them, or `None` if it
    /// accepts them.
    fn refusal(&self) -> Option<Refusal> {
        if self.applying.sessions().has_diverged(self.session()) {
            return Some(Refusal::Diverged);
        }
        self.space.refusal(&self.raft, &self.router)
    }

    fn send_proposals(&mut self) {
        let Some(leader) = self.raft.leader() else { return };
        while !self.raft.is_leader() || self.accepts_own_proposal() {
            let Some(proposal) = self.proposer.poll_proposal(self.raft.term()) else { return };
            if self.raft.is_leader() {
                self.handle_proposal(None, proposal);
            } else {
                self.router.send(leader, Content::Proposal(proposal));
            }
        }
    }

    /// Appends the delayed commands that flow control now releases. Flow control makes the leader
    /// delay new commands while the state machines of a majority of the servers lag behind the log.
    fn poll_flow_control(&mut self) {
        self.flow_control.update(&self.raft, &self.router);
        if !self.flow_control.is_holding() || !self.accepts_commands() {
            return;
        }
        if !self.deadlines.is_due(&self.clock) {
            self.release_commands();
        } else if self.flow_control.admit_deadline() {
            // This entry triggers the deadline even if no command follows it.
            self.append([Payload::Noop]);
            self.release_commands();
        }
        if self.accepts_commands() && self.flow_control.poll_empty_entry() {
            self.raft.propose(Payload::Noop, self.raft.log().last_time());
        }
    }

    fn release_commands(&mut self) {
        while self.accepts_commands() {
            let Some(HeldCommands { from, commands }) = self.flow_control.poll_commands() else {
                return;
            };
            let before = self.raft.log().last().index;
            self.append_proposal(from, Proposal::Commands(commands));
            self.flow_control.handle_appended(self.raft.log().last().index.0 - before.0);
        }
    }

    /// Returns whether deadlines get their entries as soon as they are due. During a hold,
    /// `poll_flow_control` appends those entries instead.
    fn serves_deadlines(&self) -> bool {
        self.has_space_for(Work::Commands) && !self.flow_control.is_holding()
    }

    fn poll_inquiries(&mut self) {
        for request in self.inquiries.poll_requests() {
            let content = Content::StatusRequest(request);
            self.router.send_to_members(self.raft.log().membership(), &content);
            let own = self.handle_status_request(request);
            self.inquiries.handle_response(self.raft.id(), own);
        }
        if !self.inquiries.may_have_answers() {
            return;
        }
        self.output.answers = self.inquiries.poll_answers(
            &self.status(),
            &self.availability(),
            self.members.addresses().file(),
            &self.raft,
            &self.router,
            self.applying.sessions(),
        );
    }

    fn follow_deadline(&mut self, decision: deadlines::Decision) {
        match decision {
            deadlines::Decision::Wait => {}
            deadlines::Decision::Append => self.append([Payload::Noop]),
            deadlines::Decision::Remind(leader, deadline) => {
                self.router.send(leader, Content::Deadline(deadline));
            }
        }
    }

    /// Takes the pending output of Raft, and turns it into packets for the peers and a write job
    /// for the log thread.
    fn flush_raft(&mut self) {
        self.router.handle_membership(self.raft.log().membership());
        let Some(cluster) = self.router.cluster() else { return };
        let output = self.raft.poll_output();
        if let Some(violation) = output.violation {
            self.output.incidents.push(health::condition_of_violation(violation, &self.router));
        }
        for (to, message) in output.messages {
            if message.body == Body::TimeoutNow {
                self.report_handover(to);
            }
            self.router.send(to, Content::Raft(message));
        }
        if let Some(Write { number, state, entries, then }) = output.write {
            let is_awaited = self.raft.is_leader() || self.raft.is_candidate();
            let prepare = |(to, message)| self.router.prepare(to, Content::Raft(message));
            let then = then.into_iter().flat_map(prepare).collect();
            let write = LogWrite { number, cluster, state, entries, then, is_awaited };
            self.output.log.push(LogJob::Write(write));
        }
    }

    fn report_handover(&mut self, successor: MemberId) {
        let Some(to) = self.router.pid_of(successor) else { return };
        let reason = self.leadership.reason(&self.raft);
        self.output.events.push(Event::Handover { to, reason });
    }

    fn check_lifecycle(&mut self) {
        if self.raft.committed_membership().removed.contains(&self.raft.id()) {
            self.retire(Eviction::Removed);
        } else if self.proposer.has_ended() {
            // Another process has taken over this member's session, so this process must stop.
            // Discard this turn's jobs for the state machine. They could contain the other
            // process's commands, and the results of those commands must not be delivered to
            // callers in this process.
            self.output.apply.clear();
            self.lifecycle = Lifecycle::Stopped(Stop::SessionEnded);
        } else if !self.raft.is_leader() || self.raft.accepts_proposals() {
            // No leadership transfer is in progress. If this server is shutting down, it has
            // therefore either handed over or found no successor, and can stop now.
            self.lifecycle.end_waiting();
        }
    }

    fn retire(&mut self, eviction: Eviction) {
        debug_assert!(self.lifecycle.takes_part(), "a server retires twice, or after it stopped");
        let timer = Timer::after(self.settings.election_timeouts(MAX_RETIREMENT));
        self.lifecycle = Lifecycle::Retiring(eviction, timer);
        self.output.log.push(LogJob::Retire);
    }
}

/// Appending to the log as the leader.
impl Engine {
    /// Appends entries, and stamps them with the current time. The leader creates all its entries
    /// through this function, except the first entry of a cluster and the first entry of each term.
    ///
    /// The caller must first check that this server [accepts proposals](Raft::accepts_proposals).
    /// For example, a leader must not append during a leadership transfer, because its successor
    /// might never catch up with a growing log. Before appending a membership, the caller must also
    /// check that [a change is allowed](Raft::can_change_membership).
    fn append(&mut self, entries: impl IntoIterator<Item = Payload>) {
        debug_assert!(self.raft.accepts_proposals(), "a leader appends while it hands over");
        let now = self.clock.entry_time(self.raft.log().membership());
        for payload in entries {
            if let Payload::Membership(next) = payload {
                let index = self.raft.change_membership(Arc::unwrap_or_clone(next), now);
                debug_assert!(index.is_some(), "the caller has checked that a change is possible");
            } else {
                self.raft.propose(payload, now);
            }
        }
    }

    /// Returns whether this server is the leader and can append the library's own entries, such as
    /// the entry that opens a session, or an empty entry that tests the members' disks. The
    /// application's commands need more free space than these entries, so `accepts_commands` checks
    /// them separately.
    fn accepts_proposals(&self) -> bool {
        let awaits_voters = self.raft.log().membership().awaits_voters;
        self.raft.accepts_proposals() && !awaits_voters && self.has_space_for(Work::Bookkeeping)
    }

    fn accepts_commands(&self) -> bool {
        self.accepts_proposals() && self.has_space_for(Work::Commands)
    }

    fn accepts_own_proposal(&self) -> bool {
        if self.proposer.is_opening() { self.accepts_proposals() } else { self.accepts_commands() }
    }

    fn has_space_for(&self, work: Work) -> bool {
        self.space.pressure(self.snapshots.compaction(), &self.raft).admits(work)
    }
}
