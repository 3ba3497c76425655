//! The steps of a scenario.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use super::cluster::{Cluster, Process, pid, voters};
use crate::consensus::Consensus;
use crate::consensus::log::Log;
use crate::entry::{Command, SessionId, Timestamp};
use crate::membership::DiskId;

impl Cluster {
    /// Lets a server stand for election, as if the leader had asked for it.
    pub(super) fn elect(&mut self, number: u32) {
        self.act(number, Consensus::stand_for_transfer);
        self.settle();
    }

    /// Cuts servers off from the others.
    pub(super) fn isolate(&mut self, numbers: &[u32]) {
        let all: Vec<u32> = self.servers.keys().map(|pid| pid.as_u32()).collect();
        for &other in all.iter().filter(|other| !numbers.contains(other)) {
            for &number in numbers {
                self.cut.extend([(pid(number), pid(other)), (pid(other), pid(number))]);
            }
        }
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.loses = |_| false;
    }

    /// Makes these servers the voters. Returns whether the server accepts the change.
    pub(super) fn change(&mut self, leader: u32, pids: &[u32]) -> bool {
        let change = |server: &mut Consensus| server.change_membership(voters(pids), Timestamp(1));
        self.act(leader, change).is_some_and(|change| change.is_ok())
    }

    /// Returns a new command.
    pub(super) fn command(&mut self, number: u32) -> Command {
        self.number += 1;
        let session = SessionId { disk: DiskId(u64::from(number)), start: 1 };
        Command { session, number: self.number, answered: 0, bytes: Bytes::new() }
    }

    /// Server 1 is cut off, and has nine entries that the others lack. Server 2 leads them, and has committed one.
    pub(super) fn with_different_logs() -> Self {
        let mut cluster = Self::new(3);
        cluster.isolate(&[1]);
        (0..9).for_each(|_| _ = cluster.propose(1));
        cluster.elect(2);
        cluster.propose(2);
        cluster.settle();
        cluster
    }

    /// Proposes a command. Returns its index, or `None` if the server does not accept it.
    pub(super) fn propose(&mut self, number: u32) -> Option<u64> {
        let command = self.command(number);
        self.act(number, |server| {
            let accepts = server.accepts_commands();
            accepts.then(|| {
                server.propose(command, Timestamp::default());
                server.log().last().index
            })
        })?
    }

    /// Begins a read. Returns its number.
    pub(super) fn read(&mut self, number: u32) -> Option<u64> {
        let committed = self.audit.committed();
        let id = self.act_quietly(number, Consensus::begin_read)?;
        if let Some(process) = &mut self.server(number).process {
            process.reads.insert(id, committed);
        }
        self.collect(number);
        Some(id)
    }

    /// Takes a snapshot of what a server has committed, and forgets the entries.
    pub(super) fn take_snapshot(&mut self, number: u32) {
        let server = self.server(number);
        let Some(process) = server.process.as_mut().filter(|process| !process.is_installing) else {
            return;
        };
        let log = process.consensus.log();
        let commit = process.consensus.commit();
        let Some(entry) = log.get(commit) else { return };
        let membership = Arc::clone(log.membership_at(commit));
        server.disk.snapshot = Log::after(entry.at, entry.time, membership);
        process.consensus.compact(commit, 0);
    }

    /// Delivers the messages that are on their way now.
    pub(super) fn deliver_all(&mut self) {
        for envelope in std::mem::take(&mut self.network) {
            let to = envelope.to.as_u32();
            self.deliver(envelope);
            self.collect(to);
        }
    }

    /// Delivers all messages and ends all writes, until nothing more happens.
    pub(super) fn settle(&mut self) {
        let numbers: Vec<u32> = self.servers.keys().map(|pid| pid.as_u32()).collect();
        for _ in 0..10_000 {
            assert!(self.network.len() < 10_000, "the messages multiply");
            let mut is_quiet = self.network.is_empty();
            self.deliver_all();
            for &number in &numbers {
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
        let pids: Vec<Pid> = self.servers.keys().copied().collect();
        for pid in pids {
            self.act(pid.as_u32(), |server| {
                server.advance(time);
                // No message is on its way, so these attempts have failed.
                let in_snapshot = server.progress().filter(|(_, peer)| peer.is_in_snapshot());
                let failed: Vec<Pid> = in_snapshot.map(|(pid, _)| pid).collect();
                failed.into_iter().for_each(|pid| server.snapshot_ended(pid, None));
            });
        }
        self.settle();
    }

    /// Returns the running server that leads the latest term.
    pub(super) fn leader(&self) -> Option<u32> {
        let running = self.servers.values().filter_map(|server| server.process.as_ref());
        let leaders = running.map(|process| &process.consensus).filter(|server| server.is_leader());
        leaders.max_by_key(|server| server.term()).map(|server| server.me.as_u32())
    }

    /// Describes the running servers for an error message.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (pid, server) in &self.servers {
            let Some(Process { consensus, .. }) = &server.process else { continue };
            let (term, role, leader) = (consensus.term(), consensus.role(), consensus.leader());
            let (commit, last) = (consensus.commit(), consensus.log().last());
            let members = &consensus.log().membership().members;
            text += &format!(
                "\n{pid}: term {term}, {role:?} of {leader:?}, committed {commit} of {last:?}, {members:?}"
            );
        }
        text
    }
}
