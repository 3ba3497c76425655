//! A cluster in virtual time.

mod acts;
#[cfg(test)]
mod backups;
#[cfg(test)]
mod inspection;
mod links;
mod requests;

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use fastrand::Rng;
use raft_cluster::Pid;

use self::acts::Act;
pub use self::requests::Ticket;
#[cfg(test)]
pub(crate) use self::requests::{CallTicket, ReadTicket};
use super::agenda::Agenda;
use super::network::Network;
use super::process::{Exit, Input, Process, Program, Worker};
use super::server::{Server, file};
use crate::consensus::Raft;
use crate::engine::packet::Packet;
use crate::engine::{CallError, Settings, Setup};
use crate::machine::StateMachine;
use crate::membership::Servers;
use crate::runtime::Claim;
use crate::secret::Secret;
use crate::storage::{DiskFault, OpenError, SimulatedDisk};

/// A simulated cluster.
///
/// It runs in the thread of the test, in virtual time: a minute takes milliseconds. The same seed
/// always gives the same run. Only threads, sockets and disks are simulated; everything else is the
/// code that runs in production.
///
/// ```
/// use raft_replica::testing::Cluster;
/// # use raft_replica::{Entry, Pid, StateMachine};
/// # #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// # struct Counter(u64);
/// # impl StateMachine for Counter {
/// #     type Command = u64;
/// #     type Response = u64;
/// #     fn apply(&mut self, add: u64, _: &Entry) -> u64 { self.0 = self.0.saturating_add(add); self.0 }
/// # }
///
/// let mut cluster = Cluster::new(3, 4711, Counter::default);
/// let two = cluster.propose(Pid::new(1), 2);
/// assert_eq!(cluster.wait(two), Some(2));
///
/// let leader = cluster.leader().unwrap();
/// cluster.kill(leader);
/// let other = cluster.running().next().unwrap();
/// let three = cluster.propose(other, 3);
/// assert_eq!(cluster.wait(three), Some(5));
///
/// cluster.start(leader);
/// assert_eq!(cluster.read(leader, |counter| counter.0), Some(5));
/// ```
pub struct Cluster<M> {
    pub(crate) servers: BTreeMap<Pid, Server>,
    program: Program,
    machine: PhantomData<M>,
    pub(crate) settings: Settings,
    pub(crate) network: Network,
    pub(crate) random: Rng,
    /// If `true`, a failure of the state machine only ends the simulated process. Otherwise it
    /// makes the test panic.
    pub(crate) expects_machine_failures: bool,
    pub(crate) observer: Option<Box<Observer<M>>>,
    agenda: Agenda<(Pid, Act)>,
    /// The number of the most recently issued ticket.
    tickets: u64,
    claims: BTreeMap<u64, Claim>,
    results: BTreeMap<u64, Result<(), CallError>>,
}

/// A test's hook, which is called after each turn of a server's engine, and after each job other
/// than log maintenance. It receives the packets that the server is about to send, and may remove
/// some of them.
type Observer<M> = dyn Fn(&Cluster<M>, Pid, &mut Vec<(Pid, Packet)>);

impl<M: StateMachine> Cluster<M> {
    /// Starts a cluster of `servers` servers, with the pids 1, 2 and so on. `machine` returns the
    /// initial state for each server.
    pub fn new(servers: u32, seed: u64, machine: impl FnMut() -> M + 'static) -> Self {
        Self::with_settings(servers, seed, Settings::default(), machine)
    }

    pub(crate) fn with_settings(
        servers: u32,
        seed: u64,
        settings: Settings,
        machine: impl FnMut() -> M + 'static,
    ) -> Self {
        Self::with_file(&file((1..=servers).map(Pid::new)), seed, settings, machine)
    }

    /// Starts a cluster with the servers that the configuration `file` lists.
    pub(crate) fn with_file(
        file: &Servers,
        seed: u64,
        settings: Settings,
        machine: impl FnMut() -> M + 'static,
    ) -> Self {
        let mut cluster = Self {
            servers: BTreeMap::new(),
            program: Program::new(machine),
            machine: PhantomData,
            network: Network::new(settings.send_window_bytes()),
            settings,
            random: Rng::with_seed(seed),
            expects_machine_failures: false,
            observer: None,
            agenda: Agenda::new(),
            tickets: 0,
            claims: BTreeMap::new(),
            results: BTreeMap::new(),
        };
        for &pid in file.keys() {
            cluster.install(pid, file.clone());
            cluster.start(pid);
        }
        cluster
    }

    /// Returns the virtual time since the cluster was created.
    pub fn now(&self) -> Duration {
        self.agenda.now()
    }

    /// Returns the servers that are running.
    pub fn running(&self) -> impl Iterator<Item = Pid> + '_ {
        self.servers.iter().filter(|(_, server)| server.process.is_some()).map(|(pid, _)| *pid)
    }

    /// Returns all servers.
    pub(crate) fn pids(&self) -> Vec<Pid> {
        self.servers.keys().copied().collect()
    }

    /// Returns the leader of the latest term, if that server is running.
    pub fn leader(&self) -> Option<Pid> {
        let leaders = self.rafts().filter(|(_, raft)| raft.is_leader());
        leaders.max_by_key(|(_, raft)| raft.term()).map(|(pid, _)| pid)
    }

    /// Sets up a new server with an empty disk, but does not start it. An existing server with the
    /// same pid is killed and replaced.
    pub(crate) fn install(&mut self, pid: Pid, file: Servers) -> &mut Server {
        let mut server = Server::new(pid, file, self.new_disk());
        if self.servers.contains_key(&pid) {
            self.kill(pid);
            server.starts = self.server(pid).starts;
        }
        self.servers.insert(pid, server);
        self.server(pid)
    }

    /// Starts a server that is not running, for example after [`kill`](Self::kill).
    ///
    /// # Panics
    ///
    /// Panics if its disk contains no usable data.
    pub fn start(&mut self, pid: Pid) {
        if self.process(pid).is_none() {
            self.repair_disk(pid);
            if let Err(error) = self.try_start(pid) {
                panic!("server {pid} does not start: {error}");
            }
        }
    }

    /// Starts a server, unless it is running. Unlike `start`, this leaves injected disk faults in
    /// place, so the start can fail or crash.
    pub(crate) fn try_start(&mut self, pid: Pid) -> Result<(), OpenError> {
        if self.process(pid).is_some() {
            return Ok(());
        }
        let now = self.now();
        let server = self.servers.get_mut(&pid).expect("the cluster has this server");
        let program = server.program.as_mut().unwrap_or(&mut self.program);
        let seed = self.random.u64(..);
        let setup = Setup {
            pid,
            key: server.key.clone(),
            version: program.version,
            listed: server.file.clone(),
            is_join_only: server.is_join_only,
            leader_priority: server.leader_priority,
            settings: self.settings.clone(),
            seed,
            new_secret: Secret::simulated(seed),
        };
        let process = Process::start(program, setup, server.disk.start_process(), now)?;
        server.process = Some(Box::new(process));
        server.starts += 1;
        server.suspended_until = Duration::ZERO;
        server.planned_turn = Duration::MAX;
        self.wake(pid);
        Ok(())
    }

    /// Restarts a server with another version of the program: an upgrade or a rollback. A program
    /// that is too old for the cluster stops again.
    ///
    /// Create the cluster with the latest version of your state machine, because that determines
    /// the types of its commands and responses. To begin with an older version, deploy that version
    /// on a server before any time passes.
    pub fn deploy<V: StateMachine>(&mut self, pid: Pid, machine: impl FnMut() -> V + 'static) {
        self.kill(pid);
        self.server(pid).program = Some(Program::new(machine));
        self.start(pid);
    }

    /// Tries to start a stopped server, as a supervisor such as systemd would. A failed start is
    /// recorded in the server's `exits`.
    pub(crate) fn supervise(&mut self, pid: Pid) {
        if let Err(error) = self.try_start(pid) {
            self.server(pid).exits.push(Exit::DiskFailed(error.to_string()));
        }
    }

    /// Kills the process of a server, as `kill -9` does. Its disk keeps everything that was
    /// written.
    pub fn kill(&mut self, pid: Pid) {
        self.end_process(pid, Exit::Killed);
    }

    /// Begins a graceful shutdown.
    pub(crate) fn shutdown(&mut self, pid: Pid) {
        self.push(pid, Input::Shutdown);
    }

    /// Kills the process of a server in the middle of its writes.
    pub(crate) fn crash(&mut self, pid: Pid) {
        let mut random = self.random.fork();
        let server = self.server(pid);
        if let Some(process) = &mut server.process {
            let mut workers = [Worker::Log, Worker::Snapshots, Worker::LogMaintenance];
            server.disk.inject(server.disk.changes() + random.u64(..8), DiskFault::Crash);
            random.shuffle(&mut workers);
            // Let each worker run its job until it hits the injected crash. The results are
            // discarded, because a crashed process would never see them.
            for worker in workers {
                drop(process.end_work(worker));
            }
        }
        server.disk.cancel_faults();
        self.kill(pid);
    }

    /// Cuts the power of a server. Its disk keeps all synced data, and some sectors of the later
    /// writes.
    pub fn cut_power(&mut self, pid: Pid) {
        self.crash(pid);
        let mut random = self.random.fork();
        self.server(pid).disk.cut_power_at_random(&mut random);
    }

    /// Runs the cluster for the given amount of virtual time.
    pub fn run(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    /// Runs the cluster until `holds` returns `true`, or until `limit` of virtual time has passed.
    /// Returns whether the condition was met.
    pub(crate) fn run_until(&mut self, limit: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + limit;
        while !holds(self) {
            let Some((pid, act)) = self.agenda.next_until(end) else { return false };
            self.act(pid, act);
        }
        true
    }

    /// Removes a disk's limits on space and file descriptors, and cancels the faults that were
    /// scheduled for it.
    pub(crate) fn repair_disk(&mut self, pid: Pid) {
        let disk = &self.server(pid).disk;
        disk.limit_space(None);
        disk.free_descriptors();
        disk.cancel_faults();
    }

    /// Returns an empty disk. Its log segments are very small, so that even in a short test a
    /// snapshot makes some of them obsolete and they are deleted.
    fn new_disk(&self) -> SimulatedDisk {
        SimulatedDisk::new(
            self.settings.snapshot_after_bytes.min(8 << 10).next_power_of_two() as u64
        )
    }

    pub(crate) fn server(&mut self, pid: Pid) -> &mut Server {
        self.servers.get_mut(&pid).unwrap_or_else(|| panic!("the cluster has no server {pid}"))
    }

    pub(crate) fn process(&self, pid: Pid) -> Option<&Process> {
        self.servers.get(&pid)?.process.as_deref()
    }

    /// Returns the Raft state of each running server.
    pub(crate) fn rafts(&self) -> impl Iterator<Item = (Pid, &Raft)> {
        let servers = self.servers.iter();
        servers
            .filter_map(|(pid, server)| Some((*pid, server.process.as_ref()?.parts.engine.raft())))
    }
}

/// Shows the state of each server.
impl<M: StateMachine> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut servers = f.debug_map();
        for (pid, server) in &self.servers {
            let state = match &server.process {
                Some(process) => format!("{:?}", process.parts.engine.status()),
                None => format!("{:?}", server.exits.last()),
            };
            // The state is formatted in advance, so that each server takes one line even with
            // `{:#?}`.
            servers.entry(&pid.as_u32(), &format_args!("{state}"));
        }
        servers.finish()
    }
}
