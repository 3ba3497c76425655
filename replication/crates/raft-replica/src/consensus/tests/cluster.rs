//! A virtual cluster. The test decides when messages arrive, writes end and time passes.

use std::collections::{BTreeMap, BTreeSet};

use super::audit::Audit;
use super::disk::{Disk, Job};
use crate::consensus::log::Log;
use crate::consensus::message::{Body, Message};
use crate::consensus::timer::ElectionTimer;
use crate::consensus::writes::Writes;
use crate::consensus::{Config, ConfirmedRead, Raft, ReadNumber};
use crate::id::{Index, MemberId};
use crate::membership::{self, Membership};
use crate::timestamp::Timestamp;

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) servers: BTreeMap<MemberId, Server>,
    /// The messages on their way, the oldest first.
    pub(super) network: Vec<Envelope>,
    /// The links that lose everything: from the first server to the second one.
    pub(super) cut: BTreeSet<(MemberId, MemberId)>,
    /// Other messages that get lost.
    pub(super) loses: fn(&Body) -> bool,
    pub(super) config: Config,
    pub(super) audit: Audit,
    /// Makes the commands different, and the random numbers of the servers.
    pub(super) number: u64,
    /// How many commands each of the next proposals contains.
    pub(super) batch: u16,
    /// The disks keep the entries that a snapshot replaces.
    pub(super) keeps_history: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Server {
    pub(super) disk: Disk,
    /// The disk begins no write, or never ends it.
    pub(super) hangs: bool,
    pub(super) process: Option<Process>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Process {
    pub(super) raft: Raft,
    /// The last committed entry that the audit checked.
    seen: Index,
    /// A snapshot of the leader is being installed. Until then, the protocol stands still.
    pub(super) is_installing: bool,
    /// The reads that wait, each with the last entry that was committed when it began.
    pub(super) reads: BTreeMap<ReadNumber, Index>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Envelope {
    pub(super) from: MemberId,
    pub(super) to: MemberId,
    pub(super) content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Content {
    Message(Message),
    Snapshot(Log),
    /// The receiver of a snapshot up to this index wrote it to its disk.
    Installed(Index),
}

pub(super) fn id(number: u64) -> MemberId {
    MemberId(number)
}

/// Returns a membership of these voters.
pub(super) fn voters(ids: &[u64]) -> Membership {
    let pids: Vec<u32> = ids.iter().map(|&id| id as u32).collect();
    Membership { members: membership::tests::voters(&pids).members, ..Membership::default() }
}

impl Cluster {
    /// Starts a cluster with the voters from 1 on. Server 1 leads it.
    pub(super) fn new(size: u64) -> Self {
        Self::with_seed(size, size, 0)
    }

    /// Starts `servers` servers. The first `size` of them are voters.
    pub(super) fn with_seed(size: u64, servers: u64, seed: u64) -> Self {
        let mut cluster = Self::without_members(servers, seed);
        let members: Vec<u64> = (1..=size).collect();
        cluster.act(1, |server| server.bootstrap(voters(&members), Timestamp(0)));
        cluster.settle();
        cluster
    }

    /// Starts servers with empty disks.
    pub(super) fn without_members(servers: u64, seed: u64) -> Self {
        let mut cluster = Self {
            servers: BTreeMap::new(),
            network: Vec::new(),
            cut: BTreeSet::new(),
            loses: |_| false,
            config: Config::default(),
            audit: Audit::default(),
            number: seed << 32,
            batch: 1,
            keeps_history: false,
        };
        for number in 1..=servers {
            let disk = Disk::default();
            cluster.servers.insert(id(number), Server { disk, hangs: false, process: None });
            cluster.start(number);
        }
        cluster
    }

    /// Returns a cluster that consists of this one server.
    pub(super) fn of(server: Server, audit: Audit) -> Self {
        let id = server.process.as_ref().expect("the server runs").raft.id();
        Self { servers: [(id, server)].into(), audit, batch: 2, ..Self::without_members(0, 0) }
    }

    pub(super) fn server(&mut self, number: u64) -> &mut Server {
        self.servers.get_mut(&id(number)).expect("no such server")
    }

    /// Returns the protocol state of a running server.
    pub(super) fn at(&self, number: u64) -> &Raft {
        let process = self.servers[&id(number)].process.as_ref();
        &process.expect("the server does not run").raft
    }

    /// Runs `act` on a server and processes its output, unless the server is down or is installing
    /// a snapshot.
    pub(super) fn act<R>(&mut self, number: u64, act: impl FnOnce(&mut Raft) -> R) -> Option<R> {
        let result = self.act_quietly(number, act);
        self.collect(number);
        result
    }

    /// Runs `act` on a server without processing its output.
    pub(super) fn act_quietly<R>(
        &mut self,
        number: u64,
        act: impl FnOnce(&mut Raft) -> R,
    ) -> Option<R> {
        let process = self.servers.get_mut(&id(number))?.process.as_mut()?;
        if process.is_installing {
            return None;
        }
        let result = act(&mut process.raft);
        process.check(&mut self.audit);
        Some(result)
    }

    /// Does what a server asks for.
    pub(super) fn collect(&mut self, number: u64) {
        let Some(server) = self.servers.get_mut(&id(number)) else { return };
        let Some(process) = server.process.as_mut() else { return };
        let output = process.raft.poll_output();
        process.check(&mut self.audit);
        self.audit.check_report(output.violation);
        if let Some(write) = output.write {
            self.audit.check_write(&process.raft, &write);
            server.disk.jobs.push_back(Job::Write(write));
        }

        for (to, message) in output.messages {
            self.send(number, to, Content::Message(message));
        }
    }

    /// Reads the compacted entries that the followers of a server need.
    pub(super) fn read_history(&mut self, number: u64) {
        let Server { disk, process: Some(process), .. } = self.server(number) else { return };
        let wanted: Vec<_> = process.raft.wanted_entries().collect();
        let disk = disk.clone();
        for wanted in wanted {
            let entries = disk.entries_after(wanted.after, 3);
            self.act(number, |server| server.handle_history(wanted, &entries));
        }
    }

    /// Sends a server's snapshot to the followers that need one.
    pub(super) fn send_snapshots(&mut self, number: u64) {
        let Server { disk, process: Some(process), .. } = self.server(number) else { return };
        let snapshot = disk.snapshot.clone();
        let behind = process.raft.progress().filter(|(_, progress)| progress.needs_snapshot());
        for to in behind.map(|(to, _)| to).collect::<Vec<_>>() {
            self.send(number, to, Content::Snapshot(snapshot.clone()));
        }
    }

    fn send(&mut self, from: u64, to: MemberId, content: Content) {
        if let Content::Message(message) = &content {
            assert!(self.server(from).disk.backs(to, message), "disk {from} lacks {message:?}");
        }
        let from = id(from);
        let is_lost = matches!(&content, Content::Message(message) if (self.loses)(&message.body));
        if !is_lost && !self.cut.contains(&(from, to)) {
            self.network.push(Envelope { from, to, content });
        }
    }

    /// Delivers a message. The network does not forget it.
    pub(super) fn deliver(&mut self, envelope: Envelope) {
        let Envelope { from, to, content } = envelope;
        let to = to.0;
        match content {
            Content::Message(message) => {
                self.act_quietly(to, |server| server.handle_message(from, message));
            }
            Content::Installed(index) => {
                self.act_quietly(to, |server| server.handle_snapshot_sent(from, index));
            }
            Content::Snapshot(log) => self.receive_snapshot(from, to, log),
        }
    }

    pub(super) fn receive_snapshot(&mut self, from: MemberId, to: u64, log: Log) {
        match self.act_quietly(to, |server| server.needs_snapshot(log.start())) {
            Some(true) => {
                self.collect(to);
                let server = self.server(to);
                server.disk.jobs.push_back(Job::Install(log));
                if let Some(process) = &mut server.process {
                    process.is_installing = true;
                }
            }
            Some(false) => self.send(to, from, Content::Installed(log.start().index)),
            None => {}
        }
    }

    /// Ends the oldest write of a server. Returns whether there was one.
    pub(super) fn end_write(&mut self, number: u64) -> bool {
        let Some(server) = self.servers.get_mut(&id(number)) else { return false };
        let Some(job) = server.disk.end_job() else { return false };
        let Some(process) = &mut server.process else { return true };
        match job {
            Job::Write(write) => {
                process.raft.handle_written(write.number);
                process.check(&mut self.audit);
                for (to, message) in write.then {
                    self.send(number, to, Content::Message(message));
                }
            }
            Job::Install(log) => {
                let index = log.start().index;
                process.raft.install_snapshot(log);
                process.is_installing = false;
                process.check(&mut self.audit);
                if let Some(leader) = process.raft.leader() {
                    self.send(number, leader, Content::Installed(index));
                }
            }
        }
        true
    }

    /// Kills a server. It loses the writes that are still in flight.
    pub(super) fn crash(&mut self, number: u64) {
        let server = self.server(number);
        server.process = None;
        server.disk.jobs.clear();
    }

    pub(super) fn start_all(&mut self) {
        for number in 1..=self.servers.len() as u64 {
            if self.server(number).process.is_none() {
                self.start(number);
            }
        }
    }

    pub(super) fn start(&mut self, number: u64) {
        self.number += 1;
        let config = self.config.clone();
        let seed = self.number;
        let server = self.server(number);
        server.disk.starts += 1;
        let state = server.disk.state;
        let log = server.disk.log();
        let seen = log.start().index;
        let seed = seed + (server.disk.starts << 20);
        let raft = Raft::new(id(number), config, state, log, seed);
        let reads = BTreeMap::new();
        server.process = Some(Process { raft, seen, is_installing: false, reads });
    }

    /// Forgets what does not influence the future, so that equal situations are equal.
    pub(super) fn forget_history(&mut self) {
        self.number = 0;
        self.audit.forget_entries();
        for Server { disk, process, .. } in self.servers.values_mut() {
            let Some(Process { raft, .. }) = process else { continue };
            raft.timer = ElectionTimer::new(self.config.election_timeout, 0);
            if disk.jobs.is_empty() {
                raft.node.writes = Writes::new(raft.node.writes.durable_state(), raft.durable());
            }
        }
    }
}

impl Envelope {
    pub(super) fn body(&self) -> Option<&Body> {
        if let Content::Message(message) = &self.content { Some(&message.body) } else { None }
    }
}

impl Process {
    fn check(&mut self, audit: &mut Audit) {
        audit.check(&self.raft, self.seen);
        self.seen = self.raft.commit();
        let ConfirmedRead { number, index } = self.raft.confirmed_read();
        let waiting = self.reads.split_off(&number.next());
        for (id, committed) in std::mem::replace(&mut self.reads, waiting) {
            assert!(index >= committed, "{id:?} of server {} misses an entry", self.raft.id());
        }
    }
}
