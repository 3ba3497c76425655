//! The steps of a scenario.

use std::sync::Arc;
use std::time::Duration;

use super::cluster::{Cluster, Process, id, voters};
use crate::consensus::log::Log;
use crate::consensus::{Body, Message, Nonce, Progress, Raft, ReadNumber, VoteKind};
use crate::entry::{CommandBatch, Payload};
use crate::id::{Index, LogId, SessionId, Term};
use crate::timestamp::Timestamp;

pub(super) fn request_vote(kind: VoteKind, last: LogId) -> Body {
    Body::RequestVote { kind, last, nonce: Nonce(0) }
}

impl Raft {
    /// Campaigns as if the leader had asked for it.
    pub(super) fn campaign_now(&mut self) {
        self.campaign(VoteKind::Transfer);
    }
}

impl Cluster {
    pub(super) fn numbers(&self) -> Vec<u64> {
        self.servers.keys().map(|id| id.0).collect()
    }

    /// Hands a made-up message to a server. From then on, servers may report violations.
    pub(super) fn inject(&mut self, from: u64, to: u64, term: u64, body: Body) {
        self.audit.has_forgeries = true;
        self.act(to, |server| server.handle_message(id(from), Message { term: Term(term), body }));
    }

    /// Returns what a leader knows of a follower.
    pub(super) fn progress(&self, leader: u64, follower: u64) -> &Progress {
        let found = self.at(leader).progress().find(|(member, _)| *member == id(follower));
        let (_, progress) = found.expect("no such follower");
        progress
    }

    /// Lets a server campaign, as if the leader had asked for it.
    pub(super) fn elect(&mut self, number: u64) {
        self.act(number, Raft::campaign_now);
        self.settle();
    }

    /// Cuts servers off from the others.
    pub(super) fn isolate(&mut self, numbers: &[u64]) {
        for other in self.numbers().into_iter().filter(|other| !numbers.contains(other)) {
            for &number in numbers {
                self.cut.extend([(id(number), id(other)), (id(other), id(number))]);
            }
        }
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.loses = |_| false;
    }

    /// Makes these servers the voters. Returns whether the server accepts the change.
    pub(super) fn change(&mut self, leader: u64, ids: &[u64]) -> bool {
        let change = |server: &mut Raft| server.change_membership(voters(ids), Timestamp(1));
        self.act(leader, change).flatten().is_some()
    }

    /// Returns a new command.
    pub(super) fn command(&mut self, number: u64) -> Payload {
        self.number += 1;
        let session = SessionId { member: id(number), nonce: 1 };
        Payload::command(session, self.number, CommandBatch::of_count(self.batch))
    }

    /// Server 1 is cut off, with nine entries that the others lack. Server 2 leads them, and committed one entry.
    pub(super) fn with_different_logs() -> Self {
        let mut cluster = Self::new(3);
        cluster.isolate(&[1]);
        for _ in 0..9 {
            cluster.propose(1);
        }
        cluster.elect(2);
        cluster.propose(2);
        cluster.settle();
        cluster
    }

    /// Proposes a command. Returns its index, or `None` if the server does not accept it.
    pub(super) fn propose(&mut self, number: u64) -> Option<Index> {
        let command = self.command(number);
        self.act(number, |server| {
            if !server.accepts_proposals() {
                return None;
            }
            Some(server.propose(command, Timestamp::default()))
        })?
    }

    /// Begins a read. Returns its number.
    pub(super) fn read(&mut self, number: u64) -> Option<ReadNumber> {
        let committed = self.audit.committed();
        let id = self.act_quietly(number, Raft::read_index)?;
        if let Some(process) = &mut self.server(number).process {
            process.reads.insert(id, committed);
        }
        self.collect(number);
        Some(id)
    }

    /// Takes a snapshot of a server's committed entries, and drops them from its log.
    pub(super) fn take_snapshot(&mut self, number: u64) {
        let keeps_history = self.keeps_history;
        let server = self.server(number);
        let Some(process) = server.process.as_mut().filter(|process| !process.is_installing) else {
            return;
        };
        let log = process.raft.log();
        let commit = process.raft.commit();
        let Some(entry) = log.get(commit) else { return };
        let membership = Arc::clone(log.membership_at(commit));
        server.disk.snapshot = Log::after(entry.id, entry.time, membership);
        process.raft.compact(commit, 0);
        if !keeps_history {
            let start = process.raft.log().start();
            process.raft.node.forget_history_up_to(start.index.saturating_sub(1));
        }
    }

    /// Delivers the messages that are on their way now.
    pub(super) fn deliver_all(&mut self) {
        for envelope in std::mem::take(&mut self.network) {
            let to = envelope.to.0;
            self.deliver(envelope);
            self.collect(to);
        }
    }

    /// Delivers all messages and ends all writes, until nothing more happens.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            assert!(self.network.len() < 10_000, "the messages multiply");
            let mut is_quiet = self.network.is_empty();
            self.deliver_all();
            for number in self.numbers() {
                while !self.server(number).hangs && self.end_write(number) {
                    is_quiet = false;
                }
                self.collect(number);
            }
            if is_quiet && self.network.is_empty() {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Lets time pass on a working network, 10 ms after 10 ms.
    pub(super) fn pass(&mut self, time: Duration) {
        const TICK: Duration = Duration::from_millis(10);
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.tick(TICK);
        }
    }

    /// Lets time pass on all servers, and then delivers all messages.
    pub(super) fn tick(&mut self, time: Duration) {
        for number in self.numbers() {
            self.act(number, |server| server.tick(time));
            self.read_history(number);
            self.send_snapshots(number);
        }
        self.settle();
    }

    /// Returns the running server that leads the latest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let running = self.servers.values().filter_map(|server| server.process.as_ref());
        let leaders = running.map(|process| &process.raft).filter(|server| server.is_leader());
        leaders.max_by_key(|server| server.term()).map(|server| server.id().0)
    }

    /// Describes the running servers for an error message.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (id, server) in &self.servers {
            let Some(Process { raft, .. }) = &server.process else { continue };
            let term = raft.term();
            let role = &raft.role;
            let commit = raft.commit();
            let last = raft.log().last();
            let members = &raft.log().membership().members;
            text += &format!(
                "\n{id}: term {term}, {role:?}, committed {commit} of {last:?}, {members:?}"
            );
        }
        text
    }
}
