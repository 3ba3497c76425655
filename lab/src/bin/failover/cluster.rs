//! The servers, and what they report.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, mem, thread};

use crossbeam_channel::{Receiver, unbounded};
use lab::children::Process;
use lab::{BOUND, Result, config_of};
use nix::sys::signal::{Signal, kill};

use crate::disk::Disk;
use crate::history::History;
use crate::network::Network;
use crate::server::{News, Order, Report, Role};

/// A server that has had a response within this time has caught up.
const CURRENT: Duration = Duration::from_millis(200);

/// The most memory and disk space that a server may take, in MiB. The state has a few MiB.
const MEMORY: u64 = 400;
const DISK: u64 = 300;

pub struct Cluster {
    pub network: Network,
    /// These are dropped before the servers: while a disk is frozen, its server cannot end.
    pub disks: Vec<Disk>,
    servers: Vec<Server>,
    /// The servers that a fault hits at the moment.
    pub troubled: BTreeSet<usize>,
    history: Arc<Mutex<History>>,
    writers: u32,
    /// How many writes of a server may wait for responses.
    pending: usize,
    last_pid: u32,
    /// The most memory and disk space that a server has taken, in MiB.
    memory: u64,
    disk: u64,
    pub log: Log,
}

/// Prints what happens.
#[derive(Clone, Copy)]
pub struct Log {
    began: Instant,
    has_events: bool,
}

impl Log {
    pub fn new(has_events: bool) -> Self {
        Self { began: Instant::now(), has_events }
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn print(&self, line: &str) {
        println!("{:>8.2} s  {line}", self.elapsed().as_secs_f64());
    }
}

/// The server on a machine.
struct Server {
    pid: u32,
    is_member: bool,
    /// `None` while it is down.
    process: Option<(Process, Receiver<News>)>,
}

impl Cluster {
    pub fn start(folder: &Path, servers: u32, pending: usize, log: Log) -> Result<Self> {
        let server = |pid| Server { pid, is_member: true, process: None };
        let disk = |pid: u32| Disk::new(&folder.join(pid.to_string()));
        let mut cluster = Self {
            network: Network::new(servers as usize)?,
            disks: (1..=servers).map(disk).collect::<Result<_>>()?,
            servers: (1..=servers).map(server).collect(),
            troubled: BTreeSet::new(),
            history: Arc::default(),
            writers: 0,
            pending,
            last_pid: servers,
            memory: 0,
            disk: 0,
            log,
        };
        cluster.all().try_for_each(|at| cluster.start_server(at))?;
        Ok(cluster)
    }

    /// Returns the places of all servers.
    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.servers.len()
    }

    pub fn pid(&self, at: usize) -> u32 {
        self.servers[at].pid
    }

    /// Returns a configuration that lists the current members.
    fn config(&self) -> String {
        let members = self.all().filter(|at| self.servers[*at].is_member);
        config_of(members.map(|at| (self.pid(at), Network::url(at))))
    }

    fn data_directory(&self, at: usize) -> PathBuf {
        self.disks[at].folder().join("data")
    }

    pub fn start_server(&mut self, at: usize) -> Result<()> {
        self.writers += 1;
        let (pid, writer, log) = (self.pid(at), self.writers, self.log);
        let folder = self.data_directory(at);
        let (config, pending) = (self.config(), self.pending);
        let role = Role { config, pid, folder, writer, pending };
        let (answer, answers) = unbounded();
        let history = Arc::clone(&self.history);
        let hear = move |news| match news {
            News::Record(record) => history.lock().unwrap().record(record),
            News::Event(_) if !log.has_events => {}
            News::Event(event) => log.print(&format!("    server {pid}: {event}")),
            // After the last answer, nobody listens.
            news => drop(answer.send(news)),
        };
        let process = self.network.on(at, || Process::start(&role, hear))?;
        self.servers[at].process = Some((process, answers));
        Ok(())
    }

    /// Waits until all servers follow the same leader and get responses. Returns the place of the leader.
    pub fn settle(&mut self) -> Result<usize> {
        let began = Instant::now();
        loop {
            let reports = self.all().map(|at| self.report(at)).collect::<Result<Vec<_>>>()?;
            let leader = reports[0].leader;
            let is_settled = |report: &Report| {
                report.leader == leader && report.problem.is_none() && report.gap < CURRENT
            };
            let leader = self.all().find(|at| Some(self.pid(*at)) == leader);
            if let Some(leader) = leader.filter(|_| reports.iter().all(is_settled)) {
                for disk in &self.disks {
                    self.disk = self.disk.max(disk.used()? >> 20);
                }
                return Ok(leader);
            }
            if began.elapsed() > BOUND {
                return Err(format!("the servers do not recover: {reports:#?}").into());
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Returns the longest time without a response since the last report, and the pid of its server. Ignores
    /// servers that a fault hits.
    pub fn longest_gap(&mut self) -> Result<Option<(Duration, u32)>> {
        let healthy: Vec<_> = self.all().filter(|at| !self.troubled.contains(at)).collect();
        let gap = |at| Ok((self.report(at)?.longest_gap, self.pid(at)));
        Ok(healthy.into_iter().map(gap).collect::<Result<Vec<_>>>()?.into_iter().max())
    }

    pub fn report(&mut self, at: usize) -> Result<Report> {
        let News::Report(report) = self.ask(at, Order::Report)? else {
            return Err("a report is expected".into());
        };
        self.memory = self.memory.max(report.memory >> 10);
        Ok(report)
    }

    /// Waits until a server reports what is wanted.
    pub fn await_report(&mut self, at: usize, wanted: impl Fn(&Report) -> bool) -> Result<()> {
        let began = Instant::now();
        loop {
            let report = self.report(at)?;
            if wanted(&report) {
                return Ok(());
            }
            if began.elapsed() > BOUND {
                let pid = self.pid(at);
                return Err(
                    format!("server {pid} does not reach the expected state: {report:?}").into()
                );
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills a server with `kill -9`.
    pub fn kill(&mut self, at: usize) {
        self.servers[at].process = None;
    }

    pub fn signal(&self, at: usize, signal: Signal) -> Result<()> {
        let (process, _) = self.servers[at].process.as_ref().ok_or("the server is down")?;
        Ok(kill(nix::unistd::Pid::from_raw(process.id().try_into()?), signal)?)
    }

    /// Removes a running server from the cluster.
    pub fn remove(&mut self, at: usize) -> Result<()> {
        self.servers[at].is_member = false;
        self.reconfigure()
    }

    /// Replaces a server by one with an empty disk and a new pid.
    pub fn replace(&mut self, at: usize) -> Result<()> {
        self.kill(at);
        self.disks[at].replace()?;
        self.last_pid += 1;
        self.servers[at] = Server { pid: self.last_pid, is_member: true, process: None };
        self.start_server(at)?;
        self.reconfigure()
    }

    /// Starts a killed server with its pid and without its data. Waits until it is a voter again.
    pub fn start_wiped(&mut self, at: usize) -> Result<()> {
        fs::remove_dir_all(self.data_directory(at))?;
        self.start_server(at)?;
        self.await_report(at, |report| report.is_voter)
    }

    fn reconfigure(&mut self) -> Result<()> {
        let healthy = self.all().find(|at| !self.troubled.contains(at));
        let order = Order::Reconfigure(self.config());
        match self.ask(healthy.ok_or("no server is healthy")?, order)? {
            News::Reconfigured(result) => Ok(result?),
            news => Err(format!("an unexpected answer: {news:?}").into()),
        }
    }

    /// Kills all servers, and returns everything that they have recorded.
    pub fn into_history(self) -> History {
        let history = Arc::clone(&self.history);
        drop(self);
        mem::take(&mut history.lock().unwrap())
    }

    /// Ends the load, records and compares the final states, and checks the use of memory and disk.
    pub fn finish(&mut self) -> Result<String> {
        self.settle()?;
        self.all().try_for_each(|at| self.ask(at, Order::Pause).map(drop))?;
        let checksums = self.all().map(|at| match self.ask(at, Order::Read)? {
            News::State { sums, checksum } => {
                // The checksums cover the other servers.
                if at == 0 {
                    self.history.lock().unwrap().record_final_state(sums);
                }
                Ok(checksum)
            }
            news => Err(format!("an unexpected answer: {news:?}").into()),
        });
        let checksums = checksums.collect::<Result<Vec<_>>>()?;
        if checksums.iter().any(|checksum| *checksum != checksums[0]) {
            return Err(format!("the servers have different states: {checksums:?}").into());
        }
        let Self { memory, disk, .. } = self;
        let needs =
            format!("at most {memory} MiB of memory and {disk} MiB of its disk for a server");
        if *memory > MEMORY || *disk > DISK {
            return Err(format!("{needs}; the limits are {MEMORY} and {DISK}").into());
        }
        Ok(format!("all servers have the same state\n{needs}"))
    }

    fn ask(&mut self, at: usize, order: Order) -> Result<News> {
        let pid = self.pid(at);
        let (process, answers) = self.servers[at].process.as_mut().ok_or("the server is down")?;
        process.order(&order)?;
        let answer = answers.recv_timeout(2 * BOUND);
        answer.map_err(|error| format!("server {pid} does not answer {order:?}: {error}").into())
    }
}
