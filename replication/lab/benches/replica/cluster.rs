//! Controls the three processes of a cluster.

use std::fs::{self, File};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{status_field, try_poll};
use lab::network::Machine;
use lab::servers::Servers;
use lab::worker::Worker;
use nix::sys::signal::Signal;
use replication_lab::disk::durable_directory;
use tempfile::TempDir;

use crate::load::{Load, Outcome};
use crate::server::{Library, Options, Request, Setup, Tuning};

pub struct Cluster {
    workers: Vec<Worker>,
    _directory: TempDir,
}

/// The server in whose process the clients run.
#[derive(Clone, Copy)]
pub enum Target {
    Leader,
    Follower,
}

impl Cluster {
    pub fn on_loopback(
        library: Library,
        options: Options,
        tuning: Tuning,
        command_bytes: usize,
    ) -> Result<Self> {
        Self::start(
            library,
            options,
            tuning,
            command_bytes,
            &Servers::on_loopback(3),
            Worker::spawn,
        )
    }

    /// Starts `raft-replica` with one server on each machine.
    pub fn on_machines(
        machines: &[Machine],
        options: Options,
        command_bytes: usize,
    ) -> Result<Self> {
        let servers = Servers::at(machines.iter().map(Machine::url));
        let spawn = |setup: &Setup| {
            let machine = &machines[setup.pid as usize - 1];
            machine.namespace.enter(|| Worker::spawn(setup))
        };
        Self::start(Library::RaftReplica, options, Tuning::Defaults, command_bytes, &servers, spawn)
    }

    fn start(
        library: Library,
        options: Options,
        tuning: Tuning,
        command_bytes: usize,
        servers: &Servers,
        spawn: impl Fn(&Setup) -> Result<Worker>,
    ) -> Result<Self> {
        let root = durable_directory()?;
        // This cluster must not pay for the removal of the previous one's files.
        File::open(&root)?.sync_all()?;
        let mut workers = Vec::new();
        // Server 1 bootstraps openraft, so it starts when the others listen.
        for pid in [3, 2, 1] {
            let servers = servers.clone();
            let directory = root.path().join(pid.to_string());
            fs::create_dir(&directory)?;
            let mut worker =
                spawn(&Setup { library, tuning, options, command_bytes, servers, pid, directory })?;
            worker.call::<u64>(&Request::Applied)?;
            workers.push(worker);
        }
        Ok(Self { workers, _directory: root })
    }

    /// Runs a load at the leader.
    pub fn measure(&mut self, load: Load, duration: Duration) -> Result<Outcome> {
        self.measure_at(Target::Leader, load, duration)
    }

    /// Runs a load, and checks that all servers apply exactly the answered writes.
    pub fn measure_at(
        &mut self,
        target: Target,
        load: Load,
        duration: Duration,
    ) -> Result<Outcome> {
        let leader = self.await_leader()?;
        let at = match target {
            Target::Leader => leader,
            Target::Follower => (leader + 1) % self.workers.len(),
        };
        let before = self.await_applied()?;
        let outcome: Outcome = self.workers[at].call(&Request::Run(load, duration))?;
        let applied = self.await_applied()? - before;
        let written = if let Load::Readers(_) = load { 0 } else { outcome.answered };
        ensure!(applied == written, "{load:?}: {written} writes were answered, {applied} applied");
        Ok(outcome)
    }

    /// Returns the time from a signal to the leader until another leader answers a write.
    pub fn fail_over(mut self, signal: Signal) -> Result<Duration> {
        self.await_leader()?;
        self.await_applied()?;
        // The signal arrives at a random phase of the servers' timers.
        thread::sleep(Duration::from_millis(fastrand::u64(500..1_500)));
        let leader = self.await_leader()?;
        let leader = self.workers.remove(leader);
        let started = Instant::now();
        leader.signal(signal)?;
        self.await_leader()?;
        Ok(started.elapsed())
    }

    /// Returns the peak of each server's resident memory.
    pub fn peak_mebibytes(&self) -> Result<Vec<usize>> {
        let peak = |worker: &Worker| Ok(status_field(worker.process_id(), "VmHWM")? / 1_024);
        self.workers.iter().map(peak).collect()
    }

    /// Waits until a server leads and answers a write. Returns its index.
    pub fn await_leader(&mut self) -> Result<usize> {
        let find = || {
            for (at, worker) in self.workers.iter_mut().enumerate() {
                if worker.call(&Request::WriteIfLeader)? {
                    return Ok(Some(at));
                }
            }
            Ok(None)
        };
        try_poll("a leader", find, Option::is_some)?.context("there is no leader")
    }

    /// Waits until all servers have applied the same number of commands, and returns it.
    fn await_applied(&mut self) -> Result<u64> {
        let counts = || self.workers.iter_mut().map(|it| it.call(&Request::Applied)).collect();
        let are_equal = |counts: &Vec<u64>| counts.iter().all(|count| *count == counts[0]);
        Ok(try_poll("the followers", counts, are_equal)?[0])
    }
}
