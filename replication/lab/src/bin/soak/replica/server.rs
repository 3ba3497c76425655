//! The process of one server. It writes and reads all the time.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{mem, thread};

use anyhow::{Context, Result};
use crossbeam_channel::{Receiver, Sender, bounded};
use harness::{BOUND, poll};
use lab::process::peak_memory_bytes;
use lab::servers::Servers;
use lab::worker::{self, notify, respond};
use parking_lot::Mutex;
use raft_replica::{
    Bytes, ConditionKind, Event, Pending, Pid, ProposeError, ReadError, ReconfigureError, Replica,
};
use serde::{Deserialize, Serialize};

use crate::counters::{Add, Added, Counters, Key};
use crate::history::{Record, now};

const WRITE_INTERVAL: Duration = Duration::from_millis(2);
const READ_INTERVAL: Duration = Duration::from_millis(10);

/// Each read includes a random counter of at most this age.
const READ_AGE_NANOS: i64 = 1_000_000_000;

#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub members: Servers,
    pub pid: u32,
    pub directory: PathBuf,
    /// Identifies the writes of this process.
    pub writer: u32,
    pub max_pending: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Report,
    Reconfigure(Servers),
    /// Returns when all writes are answered.
    StopWriting,
    Sums,
    Checksum,
}

#[derive(Serialize, Deserialize)]
pub enum Notification {
    Record(Record),
    Event(String),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    pub leader: Option<u32>,
    pub is_voter: bool,
    pub problem: Option<String>,
    /// The time since the start of the last answered write.
    pub lag: Duration,
    /// The longest time without a response since the last report.
    pub longest_gap: Duration,
    /// How often the disk was full since the start.
    pub full_disks: u32,
    pub memory_bytes: usize,
}

struct Server {
    replica: Replica<Counters>,
    setup: Setup,
    gaps: Mutex<Gaps>,
    full_disks: AtomicU32,
    is_writing: AtomicBool,
    has_read: AtomicBool,
}

struct Write {
    add: Add,
    pending: Pending<Added>,
    submitted: Instant,
}

#[derive(Default)]
struct Gaps {
    last_response: Option<Instant>,
    /// When the last answered write was submitted.
    submitted: Option<Instant>,
    longest: Duration,
}

pub fn run(setup: Setup) -> Result<()> {
    let (submitted, pending) = bounded(setup.max_pending);
    let (config, pid) = (setup.members.config()?, Pid::new(setup.pid));
    let server = &Server {
        replica: Replica::start(&config, pid, &setup.directory, Counters::default())?,
        setup,
        gaps: Mutex::default(),
        full_disks: AtomicU32::new(0),
        is_writing: AtomicBool::new(true),
        has_read: AtomicBool::new(false),
    };
    let check =
        |result: Result<()>| result.unwrap_or_else(|error| panic!("server {pid}: {error:#}"));
    thread::scope(|scope| {
        scope.spawn(move || check(server.write(&submitted)));
        scope.spawn(|| check(server.read()));
        scope.spawn(|| check(server.watch_events()));
        let responses = scope.spawn(move || check(server.await_responses(&pending)));
        loop {
            check(server.handle_request(|| responses.is_finished()));
        }
    })
}

impl Server {
    fn handle_request(&self, is_all_answered: impl Fn() -> bool) -> Result<()> {
        match worker::request()? {
            Request::Report => respond(&self.report()?),
            Request::Reconfigure(members) => respond(&self.reconfigure(&members)?),
            Request::StopWriting => {
                self.is_writing.store(false, Ordering::SeqCst);
                poll("the last responses", is_all_answered, |is_true| *is_true);
                respond(&())
            }
            Request::Sums => respond(&self.replica.read(Counters::sums)?),
            Request::Checksum => respond(&self.replica.read(Counters::checksum)?),
        }
    }

    fn write(&self, submitted: &Sender<Write>) -> Result<()> {
        for number in (1..).take_while(|_| self.is_writing.load(Ordering::SeqCst)) {
            let begun = now()?;
            let add = Add { key: Key::at(begun), writer: self.setup.writer, number };
            let max_bytes = if number % 1_000 == 0 { 1 << 20 } else { 2 << 10 };
            let padding = vec![b' '; fastrand::usize(..max_bytes)].into();
            notify(&Notification::Record(Record::Invoked { add, begun }))?;
            let pending = match self.submit(add, &padding) {
                Err(ProposeError::Stopped) => break,
                result => result?,
            };
            if submitted.send(Write { add, pending, submitted: Instant::now() }).is_err() {
                // The server stopped.
                break;
            }
            thread::sleep(WRITE_INTERVAL);
        }
        Ok(())
    }

    /// Submits a write as soon as the cluster can accept it.
    fn submit(&self, add: Add, padding: &Bytes) -> Result<Pending<Added>, ProposeError<Added>> {
        loop {
            match self.replica.submit(&(add, padding.clone())) {
                Err(ProposeError::Busy | ProposeError::NoSpace) => thread::sleep(WRITE_INTERVAL),
                result => return result,
            }
        }
    }

    fn await_responses(&self, writes: &Receiver<Write>) -> Result<()> {
        for Write { add, pending, submitted } in writes {
            let response = match pending.wait(2 * BOUND) {
                Err(ProposeError::Stopped) => break,
                Err(ProposeError::Busy | ProposeError::NoSpace) => {
                    notify(&Notification::Record(Record::Refused { add }))?;
                    continue;
                }
                result => result.with_context(|| format!("{add:?}"))?,
            };
            notify(&Notification::Record(Record::Answered { add, response, ended: now()? }))?;
            let mut gaps = self.gaps.lock();
            gaps.submitted = Some(submitted);
            if let Some(previous) = gaps.last_response.replace(Instant::now()) {
                gaps.longest = gaps.longest.max(previous.elapsed());
            }
        }
        Ok(())
    }

    fn read(&self) -> Result<()> {
        loop {
            let begun = now()?;
            let key = Key::at(begun - fastrand::i64(0..READ_AGE_NANOS));
            match self.replica.read(|state| state.sample(key)) {
                Ok(sums) => {
                    notify(&Notification::Record(Record::Read { sums, begun, ended: now()? }))?;
                    self.has_read.store(true, Ordering::SeqCst);
                }
                Err(ReadError::Stopped) => return Ok(()),
                // The next read may find a leader.
                Err(_) => {}
            }
            thread::sleep(READ_INTERVAL);
        }
    }

    fn watch_events(&self) -> Result<()> {
        for event in self.replica.subscribe() {
            if matches!(&event, Event::ConditionRaised(it) if it.kind == ConditionKind::WriteFailed)
            {
                self.full_disks.fetch_add(1, Ordering::SeqCst);
            }
            notify(&Notification::Event(event.to_string()))?;
        }
        Ok(())
    }

    fn report(&self) -> Result<Report> {
        // Before the first read, the status can describe a former server with the same pid.
        let is_current = self.has_read.load(Ordering::SeqCst);
        let (status, pid) = (self.replica.status(), Pid::new(self.setup.pid));
        let mut gaps = self.gaps.lock();
        let gap = gaps.last_response.map_or(Duration::MAX, |time| time.elapsed());
        Ok(Report {
            leader: status.leader.map(Pid::as_u32),
            is_voter: is_current && status.members.iter().any(|it| it.pid == pid && it.voter),
            problem: status.problem().map(ToString::to_string),
            lag: gaps.submitted.map_or(Duration::MAX, |time| time.elapsed()),
            longest_gap: mem::take(&mut gaps.longest).max(gap),
            full_disks: self.full_disks.load(Ordering::SeqCst),
            memory_bytes: peak_memory_bytes()?,
        })
    }

    fn reconfigure(&self, members: &Servers) -> Result<()> {
        let (config, started) = (members.config()?, Instant::now());
        loop {
            match self.replica.reconfigure(&config) {
                Err(ReconfigureError::TimedOut) if started.elapsed() < BOUND / 2 => {}
                result => return result.with_context(|| self.replica.status().to_string()),
            }
        }
    }
}
