//! Controls the processes of the services, and restarts those that end, as a supervisor would.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use fastrand::Rng;
use harness::try_poll;
use lab::network::{self, Machine};
use lab::servers::Servers;
use lab::worker::{self, Worker};
use nix::sys::signal::Signal;
use parking_lot::{Mutex, MutexGuard};
use raft_cluster::Pid;
use serde::Serialize;
use tempfile::NamedTempFile;

use super::SERVERS;
use super::ledger::Ledger;
use super::process::Setup;
use crate::Workload;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct Cluster {
    /// Selects the program of the processes.
    workload: Workload,
    /// The latest process of each server.
    processes: Vec<Process>,
    machines: Vec<Machine>,
    servers: Servers,
    ledger: Arc<Mutex<Ledger>>,
    /// The faults and the log of all services, for the analysis of a failure.
    journal: NamedTempFile,
    began: Instant,
    random: Rng,
}

struct Process {
    /// `None` once the process has ended.
    worker: Option<Worker>,
    /// Its index in the ledger.
    number: usize,
}

#[derive(Clone, Copy)]
pub enum Target {
    Process,
    Group,
}

pub fn pid_of(at: usize) -> Pid {
    Pid::new(at as u32 + 1)
}

impl Cluster {
    pub fn start(workload: Workload, seed: u64) -> Result<Self> {
        let machines = network::machines(SERVERS)?;
        let mut servers = Servers::at(machines.iter().map(Machine::url));
        if seed % 2 == 1 {
            servers = servers.with_keys();
        }
        let mut cluster = Self {
            workload,
            processes: Vec::new(),
            machines,
            servers,
            ledger: Arc::default(),
            journal: tempfile::Builder::new().append(true).tempfile()?,
            began: Instant::now(),
            random: Rng::with_seed(seed).fork(),
        };
        for at in 0..SERVERS {
            let process = cluster.start_process(at)?;
            cluster.processes.push(process);
        }
        Ok(cluster)
    }

    pub fn machine(&self, at: usize) -> &Machine {
        &self.machines[at]
    }

    pub fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock()
    }

    /// Starts a process, and waits until it handles signals.
    fn start_process(&mut self, at: usize) -> Result<Process> {
        let mut command = Command::new(worker::program());
        if self.random.bool() {
            // This wrapper repeats each signal, to its child and to its whole group.
            command = Command::new("timeout");
            command.args(["1h", &worker::program()]);
        }
        command.process_group(0).stderr(File::options().append(true).open(&self.journal)?);
        let spawn = || Worker::spawn_by(command, &self.workload);
        let mut worker = self.machines[at].namespace.enter(spawn)?;

        let pid = pid_of(at);
        let number = self.ledger().add_process(pid);
        self.note(&format!("server {pid} starts as process {number}"))?;
        let ledger = Arc::clone(&self.ledger);
        worker.subscribe(move |entry| ledger.lock().record(number, entry, Instant::now()));
        let first_record = self.ledger().records.produced;
        worker.send(&Setup {
            servers: self.servers.clone(),
            pid,
            process: number,
            first_record,
        })?;
        try_poll("a start", || Ok(self.ledger().has_started(number)), |has| *has)?;
        Ok(Process { worker: Some(worker), number })
    }

    /// Notes the exit of a server's process, and returns whether it has ended.
    pub fn has_ended(&mut self, at: usize) -> Result<bool> {
        let Process { worker, number } = &mut self.processes[at];
        let number = *number;
        let Some(running) = worker else { return Ok(true) };
        let Some(status) = running.exit_status() else { return Ok(false) };
        // This waits for the last entries of the process.
        *worker = None;
        self.note(&format!("process {number} has ended with {status}"))?;
        self.ledger().record_exit(number, status, Instant::now());
        Ok(true)
    }

    /// Restarts the processes that have ended, and kills those whose stop hangs.
    fn supervise(&mut self) -> Result<()> {
        for at in 0..SERVERS {
            if self.has_ended(at)? {
                self.processes[at] = self.start_process(at)?;
            } else if self.ledger().needs_kill(self.processes[at].number, Instant::now()) {
                self.signal(at, Signal::SIGKILL, Target::Group)?;
            }
        }
        Ok(())
    }

    pub fn run_for(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            thread::sleep(POLL_INTERVAL);
            self.supervise()?;
        }
        Ok(())
    }

    pub fn signal(&mut self, at: usize, signal: Signal, target: Target) -> Result<()> {
        let Process { worker, number } = &self.processes[at];
        let worker = worker.as_ref().context("the server is down")?;
        self.note(&format!("{signal} to process {number}"))?;
        self.ledger().record_signal(*number, signal, Instant::now());
        match target {
            Target::Process => worker.signal(signal),
            Target::Group => worker.signal_group(signal),
        }
    }

    pub fn request(&mut self, at: usize, request: &impl Serialize) {
        if let Some(worker) = &mut self.processes[at].worker {
            // The process may just have ended, and the audit judges its exit.
            let _ = worker.send(request);
        }
    }

    pub fn await_exit(&mut self, at: usize) -> Result<()> {
        try_poll("an exit", || self.has_ended(at), |has| *has).map(drop)
    }

    /// Supervises the processes until the ledger meets a condition.
    pub fn run_until(&mut self, what: &str, is_met: impl Fn(&Ledger) -> bool) -> Result<()> {
        let observe = || {
            self.supervise()?;
            Ok(is_met(&self.ledger()))
        };
        try_poll(what, observe, |is| *is).map(drop)
    }

    pub fn note(&self, text: &str) -> Result<()> {
        let line = format!("{:>6.2} s  {text}\n", self.began.elapsed().as_secs_f64());
        Ok(self.journal.as_file().write_all(line.as_bytes())?)
    }

    pub fn print_journal(&self) {
        match fs::read_to_string(&self.journal) {
            Ok(text) => eprint!("{text}"),
            Err(error) => eprintln!("the journal is unreadable: {error}"),
        }
    }
}
