//! A server in a process of its own. It writes and reads all the time.

use std::collections::BTreeMap;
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

use crate::counters::{Add, Added, Counters, Key};
use crate::history::Record;

/// The time between two writes, and between two reads.
const BETWEEN_WRITES: Duration = Duration::from_millis(2);
const BETWEEN_READS: Duration = Duration::from_millis(10);

/// Each read includes a random counter of at most this age.
const READ_AGE_NANOS: i64 = 1_000_000_000;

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
    /// Return all counters, and a checksum of the replicated state.
    Read,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum News {
    Record(Record),
    Event(String),
    Report(Report),
    Reconfigured(std::result::Result<(), String>),
    Paused,
    State { sums: BTreeMap<Key, u64>, checksum: u64 },
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub leader: Option<u32>,
    pub is_voter: bool,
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
    replica: Replica<Counters>,
    pid: Pid,
    writer: u32,
    diary: Mutex<Diary>,
    full_disks: AtomicU32,
    is_paused: AtomicBool,
    /// This process has completed a linearizable read.
    has_read: AtomicBool,
}

/// The times of the responses.
struct Diary {
    last: Instant,
    has_response: bool,
    longest_gap: Duration,
}

/// A write, and its future response.
type Begun = (Add, Pending<Added>);

/// What a thread of a server does.
type Task = Box<dyn FnOnce(&Server) -> Result<()> + Send>;

/// Runs a server until its parent ends.
pub fn run(role: &str) -> Result<()> {
    let Role { config, pid, folder, writer, pending } = serde_json::from_str(role)?;
    let config: Config = config.parse()?;
    let server = Arc::new(Server {
        replica: Replica::start(&config, Pid::new(pid), folder, Counters::default())?,
        pid: Pid::new(pid),
        writer,
        diary: Mutex::new(Diary {
            last: Instant::now(),
            has_response: false,
            longest_gap: Duration::ZERO,
        }),
        full_disks: AtomicU32::new(0),
        is_paused: AtomicBool::new(false),
        has_read: AtomicBool::new(false),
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
            Order::Read => server
                .replica
                .read(|state| News::State { sums: state.sums(), checksum: state.checksum() })?,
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
            let began = now()?;
            let add = Add { key: Key::at(began), writer: self.writer, number };
            let largest = if number % 1_000 == 0 { 1 << 20 } else { 2 << 10 };
            let padding = vec![b' '; fastrand::usize(..largest)].into();
            tell(&News::Record(Record::Invoked { add, begun: began }))?;
            let pending = match self.replica.submit((add, padding)) {
                Ok(pending) => pending,
                Err(ProposeError::Stopped) => break,
                Err(error) => return Err(error.into()),
            };
            if begun.send((add, pending)).is_err() {
                // The server has stopped.
                break;
            }
            thread::sleep(BETWEEN_WRITES);
        }
        Ok(())
    }

    fn respond(&self, responses: &Receiver<Begun>) -> Result<()> {
        for (add, pending) in responses {
            let response = match pending.wait(PATIENCE) {
                Ok(response) => response,
                Err(ProposeError::Stopped) => break,
                Err(error) => return Err(format!("{add:?}: {error}").into()),
            };
            let ended = now()?;
            self.diary.lock().unwrap().note();
            tell(&News::Record(Record::Answered { add, response, ended }))?;
        }
        Ok(())
    }

    fn read(&self) -> Result<()> {
        loop {
            let begun = now()?;
            let key = Key::at(begun - fastrand::i64(0..READ_AGE_NANOS));
            match self.replica.read(|state| state.sample(key)) {
                Ok(sums) => {
                    let ended = now()?;
                    self.has_read.store(true, Ordering::SeqCst);
                    tell(&News::Record(Record::Read { sums, begun, ended }))?;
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
            is_voter: self.is_voter(),
            problem: status.problem.map(|problem| problem.to_string()),
            longest_gap,
            gap,
            full_disks: self.full_disks.load(Ordering::SeqCst),
            memory: peak_memory().unwrap_or(0),
        }
    }

    /// Returns whether this process is a voter. Until a read shows that it has caught up, its status
    /// can describe a former server with the same pid.
    fn is_voter(&self) -> bool {
        self.has_read.load(Ordering::SeqCst)
            && self
                .replica
                .status()
                .members
                .iter()
                .any(|member| member.pid == self.pid && member.voter)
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
fn now() -> Result<i64> {
    let time = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?);
    Ok(i64::try_from(time.as_nanos())?)
}
