//! What the engine does at the end of each turn, and with finished jobs.

use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::Write;
use crate::consensus::log::Log;
use crate::consensus::message::{Body, Message, Sender};
use crate::engine::founding::Newcomer;
use crate::engine::jobs::{ApplyJob, Done, LogJob, LogWrite, SnapshotJob};
use crate::engine::packet::{Commands, Content, Greeting, Packet, Receiver};
use crate::engine::{Engine, Exclusion, Output};
use crate::entry::{LogEntry, Position, SessionId, Timestamp};
use crate::membership::{ClusterId, DiskId, Membership};
use crate::rules::Rule;
use crate::snapshot::SnapshotHeader;

/// Returns the log of a new server.
pub(super) fn empty_log() -> Log {
    Log::after(Position::default(), Timestamp::default(), Arc::default())
}

/// Returns an empty log that continues after a snapshot.
pub(super) fn log_after(header: &SnapshotHeader) -> Log {
    Log::after(header.at, header.time, Arc::clone(&header.membership))
}

impl Engine {
    /// Returns what has to be done since the last call.
    pub(crate) fn output(&mut self) -> Output {
        self.greet();
        self.found();
        let log = self.consensus.log();
        self.addresses.update(log.membership(), log.membership_index());
        if self.consensus.is_up_to_date() {
            self.addresses.find_members(log.membership());
        }
        self.ask_when_lonely();
        self.request_change();
        self.change_members();
        self.recover();
        self.pass_commands();
        self.replicate();
        self.hand_over_committed();
        if self.proposals.is_superseded() {
            self.exclusion = Some(Exclusion::SetBack);
        }
        self.send_snapshots();
        self.capture();
        self.send_checksums();
        self.output.addresses = self.addresses.take_change();
        std::mem::take(&mut self.output)
    }

    /// Returns the session of this process.
    pub(crate) fn session(&self) -> SessionId {
        self.proposals.session()
    }

    fn can_bootstrap(&self) -> bool {
        // A server that knows a term belongs to a cluster, though it has no entries.
        self.consensus.term() == 0 && !self.is_join_only
    }

    /// Greets the other servers, as long as this one has no cluster.
    fn greet(&mut self) {
        let greeting = self.newcomer.as_mut().and_then(Newcomer::greeting);
        let Some((greeting, others)) = greeting else { return };
        let greeting = if self.can_bootstrap() { greeting } else { Greeting::Returning };
        for pid in others {
            self.send(pid, Content::Greeting(greeting.clone()));
        }
    }

    /// Handles a greeting.
    pub(super) fn meet(&mut self, from: Sender, greeting: Greeting) {
        if let Some(newcomer) = &mut self.newcomer {
            newcomer.receive(from, greeting);
        } else if greeting != Greeting::Member {
            self.newcomers.insert(from.pid, (from.disk, Duration::ZERO));
            self.send(from.pid, Content::Greeting(Greeting::Member));
        }
    }

    /// Answers a server of another cluster, so that both notice the mistake. The one in the minority stops.
    pub(super) fn meet_stranger(&mut self, pid: Pid, content: &Content) {
        self.strangers.insert(pid);
        if self.addresses.are_most_of_file(&self.strangers) && self.consensus.leader().is_none() {
            self.exclusion = Some(Exclusion::OtherCluster);
        }
        if !matches!(content, Content::Greeting(_)) {
            self.send(pid, Content::Greeting(Greeting::Member));
        }
    }

    /// Passes the message of a new or removed server on to the leader, which that server may not know.
    pub(super) fn introduce(&mut self, from: Sender, content: &Content) {
        let is_lost = matches!(
            content,
            Content::Greeting(Greeting::Newcomer { .. } | Greeting::Returning)
                | Content::AmIRemoved
        );
        let leader = self.consensus.leader().filter(|&leader| is_lost && leader != self.me.pid);
        if let Some(pid) = leader {
            let (to, passed) = (Receiver { pid, disk: None }, vec![self.me.pid]);
            let packet =
                Packet { cluster: self.cluster, from, to, passed, content: content.clone() };
            let packets = self.route(packet);
            self.output.packets.extend(packets);
        }
    }

    /// Founds the cluster, if this server has to.
    fn found(&mut self) {
        let id = ClusterId(self.seed);
        let newcomer = self.newcomer.as_ref().filter(|_| self.can_bootstrap());
        let Some(members) = newcomer.and_then(|newcomer| newcomer.found(id)) else { return };
        let members = Membership { addresses: self.addresses.current().clone(), ..members };
        (self.cluster, self.newcomer, self.is_founder) = (Some(id), None, true);
        self.consensus.found(members, self.clock.now());
    }

    /// Passes the commands of this server to the leader.
    fn pass_commands(&mut self) {
        let Some(leader) = self.consensus.leader() else { return };
        let (term, log) = (self.consensus.term(), self.consensus.log());
        // Without an entry of this term, the log may differ from the leader's.
        if log.last().term != term {
            return;
        }
        self.proposals.follow((leader, term), log, self.handed + 1);
        let is_leader = leader == self.me.pid;
        if is_leader && (!self.consensus.accepts_commands() || self.is_log_full()) {
            return;
        }
        while let Some(commands) = self.proposals.next_message() {
            if is_leader {
                self.append(commands);
            } else {
                self.send(leader, Content::Commands(commands));
            }
        }
    }

    /// Puts commands into the log of this leader, unless it has them.
    pub(super) fn append(&mut self, commands: Commands) {
        let term = self.consensus.term();
        for command in commands.into_entries() {
            if self.accepted.is_new(term, &command) {
                self.consensus.propose(command, self.clock.now());
            }
        }
    }

    /// Does what the consensus asks for.
    pub(super) fn replicate(&mut self) {
        let mut output = self.consensus.output();
        if self.doubts_term() {
            let is_harmless = |(_, message): &(Pid, Message)| {
                !matches!(message.body, Body::Appended { .. } | Body::Diverged { .. })
            };
            output.messages.retain(is_harmless);
            output.write.iter_mut().for_each(|write| write.then.retain(is_harmless));
        }
        for (to, message) in output.messages {
            self.send(to, Content::Consensus(message));
        }
        if let Some(Write { number, state, entries, then }) = output.write {
            let address = |(to, message)| self.route(self.packet(to, Content::Consensus(message)));
            let is_awaited = then.is_empty();
            let then = then.into_iter().flat_map(address).collect();
            let write = LogWrite { number, state, entries, then, is_awaited };
            self.output.log.push(LogJob::Write(write));
        }
        if !self.consensus.is_leader() {
            self.transfers.end_all();
            if std::mem::take(&mut self.has_led) && self.was_removed(self.me.pid) {
                self.exclusion = Some(Exclusion::Removed);
            }
        }
        self.has_led = self.consensus.is_leader();
        output.snapshots.into_iter().for_each(|pid| self.transfers.request(pid));
    }

    /// Passes newly committed entries to the state machine.
    fn hand_over_committed(&mut self) {
        let commit = self.consensus.commit();
        if self.handed >= commit || self.is_installing {
            return;
        }
        let log = self.consensus.log();
        let is_committed = |entry: &&LogEntry| entry.at.index <= commit;
        let entries: Vec<LogEntry> =
            log.from(self.handed + 1).take_while(is_committed).cloned().collect();
        for entry in &entries {
            self.proposals.note_committed(entry);
            self.since_snapshot += entry.size();
        }
        self.handed = commit;
        self.output.apply.push(ApplyJob::Apply(entries));
    }

    /// Handles the report of a thread.
    pub(crate) fn finish(&mut self, done: Done) {
        match done {
            Done::Written { number, .. } => self.consensus.written(number),
            Done::Applied { index, answered, checksums } => {
                self.applied = index;
                self.comparison.update(checksums);
                self.proposals.note_answered(answered);
            }
            Done::Captured(header, snapshot) => {
                self.output.snapshots.push(SnapshotJob::Create(header, snapshot));
            }
            Done::NotCreated(_) => self.retry_capture(),
            Done::Read(request, data) => self.send_chunk(request, data),
            Done::Created { snapshot, size } => self.compact(snapshot, size),
            Done::Rejected { from, snapshot } => self.send(from, Content::Rejected { snapshot }),
            Done::Received { from, snapshot, offset } => {
                self.send(from, Content::Received { snapshot, offset });
            }
            Done::Completed { from, size, header } => self.take_snapshot(from, size, header),
            Done::Installed(header) => self.install(&header),
        }
    }

    /// Returns the data folder that a packet is meant for. A follower answers the one that has addressed it: its
    /// log may still have a former server with the same pid.
    fn disk_of(&self, pid: Pid, content: &Content) -> Option<DiskId> {
        let is_answer = !self.consensus.is_leader()
            && !matches!(
                content,
                Content::Greeting(_)
                    | Content::Consensus(Message { body: Body::VoteRequest(_), .. })
            );
        let member =
            || self.consensus.log().membership().members.get(&pid).map(|member| member.disk);
        self.callers.get(&pid).copied().filter(|_| is_answer).or_else(member)
    }

    fn packet(&self, to: Pid, content: Content) -> Packet {
        let to = Receiver { pid: to, disk: self.disk_of(to, &content) };
        Packet { cluster: self.cluster, from: self.me, to, passed: Vec::new(), content }
    }

    pub(super) fn send(&mut self, to: Pid, content: Content) {
        // The receiver would join a cluster that its founder can still forget.
        let is_early =
            self.is_founder && !self.consensus.has_on_disk(Position { term: 1, index: 1 });
        if is_early && !Rule::FoundSilently.is_off() {
            return;
        }
        let packets = self.route(self.packet(to, content));
        self.output.packets.extend(packets);
    }

    /// Returns copies of a packet for the servers to which it must go next.
    fn route(&self, mut packet: Packet) -> Vec<(Pid, Packet)> {
        let hops = self.routes.next_hops(&packet);
        if hops.len() > 1 && !Rule::ForwardOnce.is_off() {
            // None of them needs a copy from another one.
            packet.passed.extend(&hops);
        }
        let copies = std::iter::repeat_n(packet, hops.len());
        hops.into_iter().zip(copies).collect()
    }

    /// Forwards a packet for another server.
    pub(super) fn forward(&mut self, mut packet: Packet) {
        if Rule::ForwardPackets.is_off() {
            return;
        }
        packet.passed.push(self.me.pid);
        let packets = self.route(packet);
        self.output.packets.extend(packets);
    }
}
