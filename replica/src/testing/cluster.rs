//! A cluster in virtual time.

mod acts;
#[cfg(test)]
mod probes;
mod reads;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use raft_cluster::Pid;

use crate::engine::Settings;
use crate::entry::Timestamp;
use crate::machine::StateMachine;
use crate::membership::Address;
use crate::storage::{Fault, SimulatedDisk};
use crate::testing::agenda::Agenda;
use crate::testing::cluster::acts::Act;
#[cfg(test)]
pub(super) use crate::testing::cluster::reads::ReadTicket;
use crate::testing::network::Network;
use crate::testing::process::{Process, Worker};

/// How long the transport takes to notice that a process has died, that a connection is broken, and that it
/// works again.
const CRASH_DETECTION: Duration = Duration::from_millis(250);
const SILENCE_DETECTION: Duration = Duration::from_secs(1);
const RECONNECTION: Duration = Duration::from_millis(100);

/// How long a call waits, in virtual time.
const PATIENCE: Duration = Duration::from_secs(60);

/// A simulated cluster. See the [module](crate::testing) for an example.
///
/// Each server has a copy of the state machine, and a disk. A server that was killed or lost power can be
/// started again with the same disk.
pub struct Cluster<M> {
    servers: BTreeMap<Pid, Server<M>>,
    new_machine: Box<dyn FnMut() -> M>,
    pub(super) settings: Settings,
    pub(super) network: Network,
    pub(super) random: Rng,
    agenda: Agenda<(Pid, Act)>,
}

pub(super) struct Server<M> {
    pub(super) disk: SimulatedDisk,
    /// The servers in its configuration.
    listed: Vec<Pid>,
    process: Option<Process<M>>,
    /// How often a process was started.
    starts: u64,
    /// How far the clock of the machine is ahead.
    pub(super) clock_offset: Duration,
    /// How long a write to the disk takes.
    pub(super) disk_delay: Duration,
    /// How long the state machine takes for a job.
    pub(super) apply_delay: Duration,
    /// How much longer it takes to write or to restore a snapshot.
    pub(super) snapshot_delay: Duration,
    /// The process is suspended until then.
    suspended: Duration,
    /// When the engine gets its next turn, unless something happens before.
    next_turn: Duration,
    /// The responses by start and number.
    responses: BTreeMap<(u64, u64), Bytes>,
    /// The number of the last proposed command.
    proposed: u64,
    /// The reads that wait for an answer: the number, and the index that they must see.
    reads: BTreeMap<u64, Option<u64>>,
    /// The peers that the transport has reported as connected, with the numbers of their starts.
    links: BTreeMap<Pid, u64>,
}

/// Identifies a proposed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    pub(super) server: Pid,
    start: u64,
    number: u64,
}

impl<M: StateMachine> Cluster<M> {
    /// Starts servers with the pids from 1 on. `machine` returns the state of a new server.
    pub fn new(servers: u32, seed: u64, machine: impl FnMut() -> M + 'static) -> Self {
        Self::with_settings(servers, seed, Settings::default(), machine)
    }

    pub(super) fn with_settings(
        servers: u32,
        seed: u64,
        settings: Settings,
        machine: impl FnMut() -> M + 'static,
    ) -> Self {
        let mut cluster = Self {
            servers: BTreeMap::new(),
            new_machine: Box::new(machine),
            settings,
            network: Network::new(),
            random: Rng::with_seed(seed),
            agenda: Agenda::new(),
        };
        for pid in (1..=servers).map(Pid::new) {
            cluster.servers.insert(
                pid,
                Server::new((1..=servers).map(Pid::new).collect(), cluster.new_disk()),
            );
        }
        for pid in (1..=servers).map(Pid::new) {
            cluster.start(pid);
        }
        cluster
    }

    /// Returns the virtual time since the cluster was created.
    pub fn now(&self) -> Duration {
        self.agenda.now()
    }

    /// Returns the servers that run.
    pub fn running(&self) -> impl Iterator<Item = Pid> + '_ {
        self.servers.iter().filter(|(_, server)| server.process.is_some()).map(|(pid, _)| *pid)
    }

    /// Returns all servers.
    pub(super) fn pids(&self) -> Vec<Pid> {
        self.servers.keys().copied().collect()
    }

    /// Asks a server to pass the leadership on.
    pub(super) fn transfer_leadership(&mut self, server: Pid, to: Option<Pid>) {
        if let (Some(process), Some(to)) = (&mut self.server(server).process, to) {
            process.engine.transfer_leadership(to);
            self.wake(server);
        }
    }

    /// Returns the server that leads the latest term, if it runs.
    pub fn leader(&self) -> Option<Pid> {
        let consensus = |process: &Process<M>| {
            let consensus = process.engine.consensus();
            consensus.is_leader().then_some(consensus.term())
        };
        let process = |server: &Server<M>| server.process.as_ref().and_then(consensus);
        let leaders =
            self.servers.iter().filter_map(|(pid, server)| Some((process(server)?, *pid)));
        leaders.max().map(|(_, pid)| pid)
    }

    /// Proposes a command at a server, without waiting.
    ///
    /// # Panics
    ///
    /// Panics if the server does not run.
    pub fn propose(&mut self, server: Pid, command: impl Into<Bytes>) -> Ticket {
        let state = self.server(server);
        let Some(process) = &mut state.process else { panic!("server {server} does not run") };
        process.engine.propose(command.into());
        state.proposed += 1;
        let ticket = Ticket { server, start: state.starts, number: state.proposed };
        self.wake(server);
        ticket
    }

    /// Returns the response to a command, if it has arrived.
    pub fn response(&self, ticket: Ticket) -> Option<&Bytes> {
        let Ticket { server, start, number } = ticket;
        self.servers.get(&server)?.responses.get(&(start, number))
    }

    /// Lets time pass until the response arrives, for at most a minute. Returns `None` if it does not.
    pub fn wait(&mut self, ticket: Ticket) -> Option<Bytes> {
        self.run_until(PATIENCE, |cluster| cluster.response(ticket).is_some());
        self.response(ticket).cloned()
    }

    /// Reads the copy of a server, if it runs.
    pub fn read_local<R>(&self, server: Pid, read: impl FnOnce(&M) -> R) -> Option<R> {
        let process = self.servers.get(&server)?.process.as_ref()?;
        Some(process.machine.read(read))
    }

    /// Starts a server that does not run.
    ///
    /// # Panics
    ///
    /// Panics if its disk has no usable data.
    pub fn start(&mut self, pid: Pid) {
        let machine = (self.new_machine)();
        let environment = (self.settings.clone(), self.now(), self.random.u64(..));
        let server = self.server(pid);
        if server.process.is_some() {
            return;
        }
        server.disk.limit_space(None);
        server.disk.cancel_faults();
        let listed = server.listed.iter().map(|&pid| (pid, address(pid))).collect();
        match Process::start(pid, listed, server.disk.start_process(), machine, environment) {
            Ok(process) => server.process = Some(process),
            Err(error) => panic!("server {pid} does not start: {error}"),
        }
        server.starts += 1;
        (server.proposed, server.suspended, server.next_turn) = (0, Duration::ZERO, Duration::MAX);
        server.reads.clear();
        server.links.clear();
        self.notice_links(RECONNECTION);
        self.wake(pid);
    }

    /// Kills the process of a server, as `kill -9` does. Its disk keeps everything that was written.
    pub fn kill(&mut self, pid: Pid) {
        let server = self.server(pid);
        if server.process.take().is_none() {
            return;
        }
        self.notice_links(CRASH_DETECTION);
    }

    /// Cuts the power of a server. Its disk keeps only what was synced.
    pub fn cut_power(&mut self, pid: Pid) {
        let mut random = self.random.fork();
        let server = self.server(pid);
        if let Some(process) = &mut server.process {
            // The power fails in the middle of what the workers do.
            server.disk.inject(server.disk.changes() + random.u64(..8), Fault::Crash);
            let mut workers = [Worker::Log, Worker::Snapshots];
            random.shuffle(&mut workers);
            workers.into_iter().for_each(|worker| drop(process.work(worker)));
        }
        self.kill(pid);
        let disk = &self.server(pid).disk;
        disk.cancel_faults();
        // Of each write that was not synced, the disk has all, nothing or a part.
        disk.cut_power(|size| match random.u8(..3) {
            0 => 0..0,
            1 => 0..size,
            _ => {
                let start = random.usize(..=size);
                start..random.usize(start..=size)
            }
        });
    }

    /// Breaks the connection from one server to another. The other direction still works.
    pub fn cut(&mut self, from: Pid, to: Pid) {
        self.network.cut(from, to);
        for pid in [from, to] {
            self.agenda.plan(SILENCE_DETECTION, (pid, Act::NoticeLinks));
        }
    }

    /// Repairs all connections.
    pub fn repair(&mut self) {
        self.network.repair();
        self.notice_links(RECONNECTION);
    }

    /// Lets time pass.
    pub fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Lets time pass until a condition holds, but at most `limit`. Returns whether it holds.
    pub(super) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + limit;
        while !holds(self) {
            let Some((pid, act)) = self.agenda.next_until(end) else { return false };
            self.act(pid, act);
        }
        true
    }

    /// Suspends the process of a server, as `kill -STOP` does.
    pub(super) fn suspend(&mut self, pid: Pid, time: Duration) {
        self.server(pid).suspended = self.now() + time;
        self.notice_links(SILENCE_DETECTION);
        self.notice_links(time + RECONNECTION);
    }

    /// Returns an empty disk. Its segments are so small that snapshots delete some.
    fn new_disk(&self) -> SimulatedDisk {
        SimulatedDisk::new(
            (self.settings.log.snapshot_after as u64).next_power_of_two().min(8 << 10),
        )
    }

    pub(super) fn server(&mut self, pid: Pid) -> &mut Server<M> {
        match self.servers.get_mut(&pid) {
            Some(server) => server,
            None => panic!("the cluster has no server {pid}"),
        }
    }
}

impl<M: StateMachine> Server<M> {
    fn new(listed: Vec<Pid>, disk: SimulatedDisk) -> Self {
        Self {
            listed,
            disk,
            process: None,
            starts: 0,
            clock_offset: Duration::from_secs(1_700_000_000),
            disk_delay: Duration::from_micros(500),
            apply_delay: Duration::from_micros(20),
            snapshot_delay: Duration::ZERO,
            suspended: Duration::ZERO,
            next_turn: Duration::MAX,
            responses: BTreeMap::new(),
            proposed: 0,
            reads: BTreeMap::new(),
            links: BTreeMap::new(),
        }
    }

    /// Returns how long a job of a worker takes.
    fn delay(&self, worker: Worker) -> Duration {
        let delay = if worker == Worker::Apply { self.apply_delay } else { self.disk_delay };
        let is_long = self.process.as_ref().is_some_and(|process| process.copies_state(worker));
        if is_long { delay + self.snapshot_delay } else { delay }
    }

    /// Returns the wall clock of the machine.
    fn clock(&self, now: Duration) -> Timestamp {
        Timestamp(u64::try_from((self.clock_offset + now).as_micros()).unwrap_or(u64::MAX))
    }

    /// Notes which reads the leader has answered.
    fn note_reads(&mut self) {
        let Some(process) = &self.process else { return };
        let (answered, index) = process.engine.consensus().answered_read();
        for (_, answer) in self.reads.range_mut(..=answered) {
            answer.get_or_insert(index);
        }
    }
}

/// The simulated network needs no addresses, but two servers never share one.
fn address(pid: Pid) -> Address {
    Address { url: pid.to_string(), ..Address::default() }
}

/// Shows the state of each server.
impl<M: StateMachine> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut servers = f.debug_map();
        for (pid, server) in &self.servers {
            let status = server.process.as_ref().map(|process| process.engine.status());
            // One line for each server, also with `{:#?}`.
            servers.entry(&pid.as_u32(), &format_args!("{status:?}"));
        }
        servers.finish()
    }
}
