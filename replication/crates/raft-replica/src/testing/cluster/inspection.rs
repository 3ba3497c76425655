//! The methods that only the tests of this library need.

use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use super::acts::Act;
use super::requests::TIMEOUT;
use super::{CallTicket, Cluster, Ticket};
use crate::consensus::Raft;
use crate::engine::output::JobResult;
use crate::engine::{Call, CallError, InquiryId, InquiryResult, Question};
use crate::event::Event;
use crate::id::Index;
use crate::machine::StateMachine;
use crate::membership::Key;
use crate::status::Status;
use crate::status::{Condition, ConditionKind, Severity};
use crate::storage::SimulatedDisk;
use crate::testing::process::Exit;
use crate::testing::server::file;

impl<M: StateMachine> Cluster<M> {
    /// Asks a server to change the membership to `members`. Each member is listed with its default
    /// url and no keys.
    pub(crate) fn reconfigure(
        &mut self,
        server: Pid,
        members: impl IntoIterator<Item = Pid>,
    ) -> CallTicket {
        self.call(server, Call::Reconfigure(file(members)), TIMEOUT)
    }

    pub(crate) fn result(&self, call: CallTicket) -> Option<Result<(), CallError>> {
        self.results.get(&call.ticket.number).copied()
    }

    /// Returns what [`Pending::index`](crate::Pending::index) would return for a command.
    pub(crate) fn index(&self, ticket: Ticket) -> Option<u64> {
        self.claims.get(&ticket.number)?.index()
    }

    /// Runs the cluster until a call completes. Returns `None` if the process that received the
    /// call ends first, or if the wait times out.
    pub(crate) fn wait_for_result(&mut self, call: CallTicket) -> Option<Result<(), CallError>> {
        self.run_until(2 * TIMEOUT, |cluster| {
            cluster.result(call).is_some() || !cluster.can_answer(call.ticket)
        });
        self.result(call)
    }

    /// Begins an inquiry at a running server, and returns its id.
    pub(crate) fn begin_inquiry(&mut self, pid: Pid, question: Question) -> InquiryId {
        // Let the engine take a turn first. That brings its clock up to date, from which the
        // inquiry's timeout counts.
        self.wake(pid);
        self.run(self.servers[&pid].turn_delay);
        self.wake(pid);
        self.server(pid).process.as_mut().unwrap().parts.engine.inquire(question, TIMEOUT)
    }

    pub(crate) fn wait_for_answer(&mut self, pid: Pid, inquiry: InquiryId) -> InquiryResult {
        self.run_until(TIMEOUT, |it| it.process(pid).unwrap().answers.contains_key(&inquiry));
        self.process(pid).unwrap().answers[&inquiry].clone()
    }

    /// Asks a server for a snapshot, and returns the index that the snapshot will include. Returns
    /// `None` if the server is not running, or knows of no committed entry.
    pub(crate) fn request_snapshot(&mut self, pid: Pid) -> Option<Index> {
        self.wake(pid);
        self.server(pid).process.as_mut()?.parts.engine.snapshot()
    }

    /// Does what [`Replica::announce_shutdown`](crate::Replica::announce_shutdown) does, if the
    /// server runs.
    pub(crate) fn announce_shutdown(&mut self, pid: Pid) {
        self.wake(pid);
        let Some(process) = &mut self.server(pid).process else { return };
        let problem = Condition::problem(ConditionKind::Stopping, "the server is about to stop");
        let report = JobResult::Conditions(ConditionKind::Stopping, vec![problem]);
        process.parts.engine.handle_report(report);
    }

    /// Delivers arbitrary bytes to `to` as a packet from `from`. The packet is dropped unless the
    /// receiver accepts the sender's pid and key.
    pub(crate) fn inject(&mut self, from: Pid, to: Pid, bytes: Bytes) {
        let key = self.servers.get(&from).and_then(|server| server.key.clone());
        self.inject_with_key(from, key, to, bytes);
    }

    pub(crate) fn inject_with_key(&mut self, from: Pid, key: Option<Key>, to: Pid, bytes: Bytes) {
        self.agenda.plan(Duration::ZERO, (to, Act::Receive(from, key, bytes)));
    }

    /// Kills a server, and gives it an empty disk.
    pub(crate) fn wipe(&mut self, pid: Pid) {
        self.replace_disk(pid, self.new_disk());
    }

    /// Kills a server, and gives it another disk, such as an earlier [copy](SimulatedDisk::copy).
    pub(crate) fn replace_disk(&mut self, pid: Pid, disk: SimulatedDisk) {
        self.kill(pid);
        self.server(pid).disk = disk;
    }

    pub(crate) fn disk(&self, pid: Pid) -> &SimulatedDisk {
        &self.servers[&pid].disk
    }

    /// Returns the voters and learners according to the server with the highest commit index.
    pub(crate) fn members(&self) -> Vec<Pid> {
        let Some((_, raft)) = self.rafts().max_by_key(|(_, raft)| raft.commit()) else {
            return Vec::new();
        };
        let membership = raft.log().membership_at(raft.commit());
        membership.pids(membership.members.keys().copied())
    }

    pub(crate) fn status(&self, pid: Pid) -> Option<Status> {
        Some(self.process(pid)?.parts.engine.status())
    }

    pub(crate) fn raft(&self, pid: Pid) -> Option<&Raft> {
        Some(self.process(pid)?.parts.engine.raft())
    }

    /// Returns the kind of the problem that a running server reports, and the servers that the
    /// problem concerns.
    pub(crate) fn problem(&self, pid: Pid) -> Option<(ConditionKind, Vec<Pid>)> {
        let status = self.status(pid).expect("the server runs");
        status.problem().map(|problem| (problem.kind, problem.servers.clone()))
    }

    pub(crate) fn problem_kind(&self, pid: Pid) -> Option<ConditionKind> {
        self.problem(pid).map(|(kind, _)| kind)
    }

    /// Returns the warnings that a running server reports, each as its kind and the servers that it
    /// concerns.
    pub(crate) fn warnings(&self, pid: Pid) -> Vec<(ConditionKind, Vec<Pid>)> {
        let conditions = self.status(pid).expect("the server runs").conditions.into_iter();
        let warnings = conditions.filter(|condition| condition.severity == Severity::Warning);
        warnings.map(|warning| (warning.kind, warning.servers)).collect()
    }

    /// Returns the servers that are named in the conditions of this `kind` that the running server
    /// `pid` reports.
    pub(crate) fn concerned(&self, pid: Pid, kind: ConditionKind) -> Vec<Pid> {
        let conditions = self.status(pid).expect("the server runs").conditions.into_iter();
        conditions.filter(|it| it.kind == kind).flat_map(|it| it.servers).collect()
    }

    /// Returns all conditions of this kind that a server has ever raised, including those before a
    /// restart.
    pub(crate) fn raised(&self, pid: Pid, kind: ConditionKind) -> Vec<&Condition> {
        let conditions = self.events(pid).iter().filter_map(|event| match event {
            Event::ConditionRaised(condition) => Some(condition),
            _ => None,
        });
        conditions.filter(|condition| condition.kind == kind).collect()
    }

    /// Returns all events that a server has published, including those before a restart.
    pub(crate) fn events(&self, pid: Pid) -> &[Event] {
        &self.servers[&pid].events
    }

    /// Returns why the last process of a server ended, or `None` if the server is running.
    pub(crate) fn exit(&self, pid: Pid) -> Option<&Exit> {
        self.servers[&pid].exits.last().filter(|_| self.process(pid).is_none())
    }

    /// Returns how many bytes the log of a running server takes in memory.
    pub(crate) fn log_size(&self, pid: Pid) -> usize {
        self.raft(pid).map_or(0, |raft| raft.log().size())
    }

    /// Returns how many entries a server knows to be committed.
    pub(crate) fn committed(&self, pid: Pid) -> Index {
        self.raft(pid).map_or(Index::ZERO, Raft::commit)
    }
}
