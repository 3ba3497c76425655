//! Controls the processes and disks of the servers, and collects their history.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, mem};

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use harness::try_poll;
use lab::console::log;
use lab::network::{self, Machine};
use lab::process::isolate_mounts;
use lab::servers::Servers;
use lab::worker::Worker;
use parking_lot::Mutex;
use replication_lab::disk::Disk;

use super::server::{Notification, Report, Request, Setup};
use crate::history::History;
use crate::role::Role;

/// A server has caught up if a write of at most this age is answered. Older ones are answered while
/// it catches up.
const SETTLED_LAG: Duration = Duration::from_millis(200);

/// The limits for one server. The state takes a few MiB.
const MAX_MEMORY_MIB: usize = 400;
/// That includes 256 MiB of old entries.
const MAX_DISK_MIB: u64 = 600;

#[derive(Clone, clap::Args)]
pub struct ClusterOptions {
    /// The number of servers. With five or more, two can fail at once
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = value_parser!(u32).range(3..))]
    servers: u32,
    /// How many writes of a server may wait for responses
    #[arg(long, value_name = "N", default_value_t = 256)]
    pending: usize,
    /// Print the events of all servers
    #[arg(long)]
    verbose: bool,
}

pub struct Cluster {
    /// The servers that need not respond at the moment.
    pub faulty: BTreeSet<usize>,
    options: ClusterOptions,
    servers: Vec<Server>,
    members: Servers,
    history: Arc<Mutex<History>>,
    last_writer: u32,
    last_pid: u32,
    peak_memory_mib: usize,
    peak_disk_mib: u64,
}

struct Server {
    pid: u32,
    machine: Machine,
    /// Dropped before the worker, which cannot end while its disk is frozen.
    disk: Disk,
    worker: Option<Worker>,
}

impl Cluster {
    pub fn start(options: ClusterOptions) -> Result<Self> {
        isolate_mounts()?;
        let machines = network::machines(options.servers as usize)?;
        let server = |(pid, machine)| Ok(Server { pid, machine, disk: Disk::new()?, worker: None });
        let mut cluster = Self {
            faulty: BTreeSet::new(),
            members: Servers::at(machines.iter().map(Machine::url)),
            servers: (1..).zip(machines).map(server).collect::<Result<_>>()?,
            history: Arc::default(),
            last_writer: 0,
            last_pid: options.servers,
            peak_memory_mib: 0,
            peak_disk_mib: 0,
            options,
        };
        cluster.all().try_for_each(|at| cluster.start_server(at))?;
        Ok(cluster)
    }

    /// Returns the indexes of all servers.
    pub fn all(&self) -> Range<usize> {
        0..self.servers.len()
    }

    fn healthy(&self) -> Vec<usize> {
        self.all().filter(|at| !self.faulty.contains(at)).collect()
    }

    pub fn pid(&self, at: usize) -> u32 {
        self.servers[at].pid
    }

    pub fn machine(&self, at: usize) -> &Machine {
        &self.servers[at].machine
    }

    pub fn disk(&self, at: usize) -> &Disk {
        &self.servers[at].disk
    }

    pub fn worker(&mut self, at: usize) -> Result<&mut Worker> {
        self.servers[at].worker.as_mut().context("the server is down")
    }

    pub fn start_server(&mut self, at: usize) -> Result<()> {
        self.last_writer += 1;
        let pid = self.pid(at);
        let setup = Setup {
            members: self.members.clone(),
            pid,
            directory: self.disk(at).root().join("data"),
            writer: self.last_writer,
            max_pending: self.options.pending,
        };
        let mut worker = self.machine(at).namespace.enter(|| Worker::spawn(&Role::Replica))?;
        worker.send(&setup)?;
        let (history, is_verbose) = (Arc::clone(&self.history), self.options.verbose);
        worker.subscribe(move |notification| match notification {
            Notification::Record(record) => history.lock().record(record),
            Notification::Event(event) if is_verbose => log(&format!("    server {pid}: {event}")),
            Notification::Event(_) => {}
        });
        self.servers[at].worker = Some(worker);
        Ok(())
    }

    /// Starts a killed server with its pid and without its data. Waits until it is a voter again.
    pub fn start_wiped(&mut self, at: usize) -> Result<()> {
        fs::remove_dir_all(self.disk(at).root().join("data"))?;
        self.start_server(at)?;
        self.await_report(at, "a wiped server to vote", |report| report.is_voter)
    }

    pub fn kill(&mut self, at: usize) -> Result<()> {
        self.servers[at].worker.take().map_or(Ok(()), |mut worker| worker.kill())
    }

    /// Removes a running server from the members.
    pub fn remove(&mut self, at: usize) -> Result<()> {
        self.members.urls.remove(&self.pid(at));
        self.reconfigure()
    }

    /// Replaces a server by one with an empty disk and a new pid.
    pub fn replace(&mut self, at: usize) -> Result<()> {
        self.kill(at)?;
        self.last_pid += 1;
        let server = &mut self.servers[at];
        self.members.urls.remove(&server.pid);
        (server.pid, server.disk) = (self.last_pid, Disk::new()?);
        self.members.urls.insert(server.pid, server.machine.url());
        self.start_server(at)?;
        self.reconfigure()
    }

    fn reconfigure(&mut self) -> Result<()> {
        let request = Request::Reconfigure(self.members.clone());
        self.worker(self.healthy()[0])?.call(&request)
    }

    pub fn report(&mut self, at: usize) -> Result<Report> {
        let report: Report = self.worker(at)?.call(&Request::Report)?;
        self.peak_memory_mib = self.peak_memory_mib.max(report.memory_bytes >> 20);
        Ok(report)
    }

    pub fn await_report(
        &mut self,
        at: usize,
        what: &str,
        is_wanted: impl Fn(&Report) -> bool,
    ) -> Result<()> {
        try_poll(what, || self.report(at), is_wanted).map(drop)
    }

    /// Waits until all servers follow the same leader and get responses. Returns the leader's
    /// index.
    pub fn settle(&mut self) -> Result<usize> {
        let pids: Vec<_> = self.all().map(|at| Some(self.pid(at))).collect();
        let leader = |reports: &Vec<Report>| {
            let leader = reports[0].leader;
            let is_settled =
                |it: &Report| it.leader == leader && it.problem.is_none() && it.lag < SETTLED_LAG;
            pids.iter().position(|pid| *pid == leader).filter(|_| reports.iter().all(is_settled))
        };
        let reports = || self.all().map(|at| self.report(at)).collect();
        let reports = try_poll("the servers to recover", reports, |it| leader(it).is_some())?;
        for server in &self.servers {
            self.peak_disk_mib = self.peak_disk_mib.max(server.disk.used_bytes()? >> 20);
        }
        leader(&reports).context("there is no leader")
    }

    /// Returns the longest gap of a healthy server since its last report, and its pid.
    pub fn longest_gap(&mut self) -> Result<Option<(Duration, u32)>> {
        self.healthy().into_iter().try_fold(None, |longest, at| {
            Ok(longest.max(Some((self.report(at)?.longest_gap, self.pid(at)))))
        })
    }

    /// Ends the load, records and compares the final states, and checks the use of memory and disk.
    pub fn finish(&mut self) -> Result<()> {
        self.settle()?;
        self.all().try_for_each(|at| self.worker(at)?.call(&Request::StopWriting))?;
        let sums = self.worker(0)?.call(&Request::Sums)?;
        self.history.lock().record_final_state(sums);
        let checksums = self.all().map(|at| self.worker(at)?.call(&Request::Checksum));
        let checksums: Vec<u64> = checksums.collect::<Result<_>>()?;
        ensure!(checksums.iter().all(|it| *it == checksums[0]), "the states differ: {checksums:?}");

        let (memory, disk) = (self.peak_memory_mib, self.peak_disk_mib);
        log(&format!("all states are equal; peak memory {memory} MiB, peak disk use {disk} MiB"));
        ensure!(memory <= MAX_MEMORY_MIB, "the limit for memory is {MAX_MEMORY_MIB} MiB");
        ensure!(disk <= MAX_DISK_MIB, "the limit for the disk is {MAX_DISK_MIB} MiB");
        Ok(())
    }

    /// Kills all servers, and returns everything that they recorded.
    pub fn into_history(mut self) -> History {
        self.servers.clear();
        mem::take(&mut self.history.lock())
    }
}
