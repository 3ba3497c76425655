//! A server in a process of its own. It writes and reads all the time.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::exit;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded};
use lab::Result;
use lab::children::peak_memory;
use lab::children::{orders, tell};
use nix::time::{ClockId, clock_gettime};
use raft_replica::{
    Config, Event, Pending, Pid, ProposeError, ReadError, ReconfigureError, Replica,
};
use serde::{Deserialize, Serialize};

use crate::history::Operation;
use crate::journal::{Id, Journal, command};

/// The time between two writes, and between two reads.
const BETWEEN_WRITES: Duration = Duration::from_millis(2);
const BETWEEN_READS: Duration = Duration::from_millis(10);

/// How long a response may take.
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(Debug, Serialize, Deserialize)]
pub struct Role {
    pub config: String,
    pub pid: u32,
    pub folder: PathBuf,
    /// Identifies the commands of this process.
    pub writer: u32,
    /// How many writes may wait for responses.
    pub pending: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    Report,
    /// Make the cluster consist of the servers in this configuration.
    Reconfigure(String),
    /// Write nothing more, and wait for all responses.
    Pause,
    /// Return a checksum of the replicated state.
    Read,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum News {
    Operation(Operation),
    Event(String),
    Report(Report),
    Reconfigured(std::result::Result<(), String>),
    Paused,
    Checksum(u64),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub leader: Option<u32>,
    /// Why the server makes no progress.
    pub problem: Option<String>,
    /// The longest time without a response since the last report.
    pub longest_gap: Duration,
    /// The time since the last response.
    pub gap: Duration,
    /// How often the disk was full since the start.
    pub full_disks: u32,
    /// The peak memory in KiB.
    pub memory: u64,
}

/// What the threads of a server share.
struct Server {
    replica: Replica<Journal>,
    writer: u32,
    diary: Mutex<Diary>,
    full_disks: AtomicU32,
    is_paused: AtomicBool,
}

/// The times of the responses.
struct Diary {
    last: Instant,
    has_response: bool,
    longest_gap: Duration,
}

/// A write without a response: its command, when it began, and the future response.
type Begun = (Id, u64, Pending);

/// What a thread of a server does.
type Task = Box<dyn FnOnce(&Server) -> Result<()> + Send>;

/// Runs a server until its parent ends.
pub fn run(role: &str) -> Result<()> {
    let Role { config, pid, folder, writer, pending } = serde_json::from_str(role)?;
    let config: Config = config.parse()?;
    let server = Arc::new(Server {
        replica: Replica::start(&config, Pid::new(pid), folder, Journal::default())?,
        writer,
        diary: Mutex::new(Diary {
            last: Instant::now(),
            has_response: false,
            longest_gap: Duration::ZERO,
        }),
        full_disks: AtomicU32::new(0),
        is_paused: AtomicBool::new(false),
    });
    let (begun, responses) = bounded(pending);
    let spawn = |run: Task| {
        let server = Arc::clone(&server);
        thread::spawn(move || {
            if let Err(error) = run(&server) {
                let _ = writeln!(io::stderr(), "server {pid}: {error}");
                exit(1);
            }
        })
    };
    spawn(Box::new(move |server| server.write(&begun)));
    let responding = spawn(Box::new(move |server| server.respond(&responses)));
    spawn(Box::new(Server::read));
    spawn(Box::new(Server::watch));
    let mut responding = Some(responding);
    for order in orders() {
        tell(&match order {
            Order::Report => News::Report(server.report()),
            Order::Reconfigure(config) => News::Reconfigured(server.reconfigure(&config.parse()?)),
            Order::Pause => {
                server.is_paused.store(true, Ordering::SeqCst);
                responding.take().map(thread::JoinHandle::join);
                News::Paused
            }
            Order::Read => News::Checksum(server.replica.read(Journal::checksum)?),
        })?;
    }
    Ok(())
}

impl Server {
    /// Proposes commands of many sizes.
    fn write(&self, begun: &Sender<Begun>) -> Result<()> {
        for number in 1.. {
            if self.is_paused.load(Ordering::SeqCst) {
                break;
            }
            let id = Id { writer: self.writer, number };
            let largest = if number % 1_000 == 0 { 1 << 20 } else { 2 << 10 };
            let (began, command) = (now()?, command(id, fastrand::usize(..largest)));
            let pending = match self.replica.submit(command) {
                Ok(pending) => pending,
                Err(ProposeError::Stopped) => break,
                Err(error) => return Err(error.into()),
            };
            if begun.send((id, began, pending)).is_err() {
                // The server has stopped.
                break;
            }
            thread::sleep(BETWEEN_WRITES);
        }
        Ok(())
    }

    fn respond(&self, responses: &Receiver<Begun>) -> Result<()> {
        for (id, begun, pending) in responses {
            let response = match pending.wait(PATIENCE) {
                Ok(response) => response,
                Err(ProposeError::Stopped) => break,
                Err(error) => return Err(format!("{id:?}: {error}").into()),
            };
            let (ended, seen) = (now()?, serde_json::from_slice(&response)?);
            self.diary.lock().unwrap().note();
            tell(&News::Operation(Operation { wrote: Some(id), begun, ended, seen }))?;
        }
        Ok(())
    }

    fn read(&self) -> Result<()> {
        loop {
            let begun = now()?;
            match self.replica.read(Journal::end) {
                Ok(seen) => {
                    let ended = now()?;
                    tell(&News::Operation(Operation { wrote: None, begun, ended, seen }))?;
                }
                Err(ReadError::Stopped) => return Ok(()),
                // The next read may find a leader.
                Err(_) => {}
            }
            thread::sleep(BETWEEN_READS);
        }
    }

    fn watch(&self) -> Result<()> {
        for event in self.replica.events() {
            if let Event::DiskFull(_) = event {
                self.full_disks.fetch_add(1, Ordering::SeqCst);
            }
            tell(&News::Event(event.to_string()))?;
        }
        Ok(())
    }

    fn report(&self) -> Report {
        let status = self.replica.status();
        let (longest_gap, gap) = self.diary.lock().unwrap().close();
        Report {
            leader: status.leader.map(Pid::as_u32),
            problem: status.problem.map(|problem| problem.to_string()),
            longest_gap,
            gap,
            full_disks: self.full_disks.load(Ordering::SeqCst),
            memory: peak_memory().unwrap_or(0),
        }
    }

    fn reconfigure(&self, config: &Config) -> std::result::Result<(), String> {
        let began = Instant::now();
        loop {
            match self.replica.reconfigure(config) {
                Ok(()) => return Ok(()),
                Err(ReconfigureError::TimedOut) if began.elapsed() < PATIENCE / 4 => {}
                Err(error) => return Err(format!("{error}: {}", self.replica.status())),
            }
        }
    }
}

impl Diary {
    fn note(&mut self) {
        let now = Instant::now();
        self.longest_gap = self.longest_gap.max(now - self.last);
        (self.last, self.has_response) = (now, true);
    }

    /// Returns the longest gap, including the current one, and the current one. Begins again.
    fn close(&mut self) -> (Duration, Duration) {
        // A server that has just started has not caught up yet.
        let gap = if self.has_response { self.last.elapsed() } else { Duration::MAX };
        (std::mem::take(&mut self.longest_gap).max(gap), gap)
    }
}

/// Returns the time since the start of the machine, in nanoseconds.
fn now() -> Result<u64> {
    let time = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?);
    Ok(u64::try_from(time.as_nanos())?)
}
