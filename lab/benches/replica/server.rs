//! A server of `raft-replica` in a process of its own, and its clients.

use std::collections::{HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lab::Result;
use lab::children::{orders, tell};
use raft_replica::{Config, Entry, Pid, ProposeError, Replica, StateMachine};
use serde::{Deserialize, Serialize};

use super::floor;
use super::work::{MANY, OUTSTANDING, READERS, Work, latencies};

/// How long a response may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// What the process does.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Role {
    Replica {
        config: String,
        pid: u32,
        folder: PathBuf,
    },
    /// Returns each message that it receives from server 1.
    Echo {
        config: String,
        pid: u32,
        folder: PathBuf,
    },
}

/// An order to a replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Order {
    /// Report who leads.
    Leader,
    /// Run the clients for this time, and report their figures.
    Work(Work, Duration),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum News {
    Leader(Option<u32>),
    Figures(Vec<f64>),
}

/// A table of keys and values. Each command has both.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Table {
    values: HashMap<u64, u64>,
    commands: u64,
}

impl StateMachine for Table {
    type Command = (u64, u64);
    type Response = ();

    fn apply(&mut self, (key, value): (u64, u64), _: &Entry) {
        self.values.insert(key, value);
        self.commands += 1;
    }
}

/// Runs the process with this role until its parent ends.
pub fn run(role: &str) -> Result<()> {
    match serde_json::from_str(role)? {
        Role::Echo { config, pid, folder } => floor::echo(&config.parse()?, pid, &folder),
        Role::Replica { config, pid, folder } => serve(&config.parse()?, Pid::new(pid), folder),
    }
}

fn serve(config: &Config, pid: Pid, folder: PathBuf) -> Result<()> {
    let replica = Replica::start(config, pid, folder, Table::default())?;
    for order in orders() {
        tell(&match order {
            Order::Leader => News::Leader(replica.status().leader.map(Pid::as_u32)),
            Order::Work(work, lasts) => News::Figures(work_on(&replica, work, lasts)?),
        })?;
    }
    Ok(())
}

fn work_on(replica: &Replica<Table>, work: Work, lasts: Duration) -> Result<Vec<f64>> {
    let mut numbers = 0_u64..;
    let mut next = || command(numbers.next().unwrap_or_default());
    match work {
        Work::Write => Ok(latencies(lasts, || replica.propose(next()))?),
        Work::Writes => pipeline(replica, OUTSTANDING, lasts, next),
        Work::Commands => pipeline(replica, MANY, lasts, next),
        Work::Read => Ok(latencies(lasts, || replica.read(|_| ()))?),
        Work::Reads => read_all(replica, lasts),
    }
}

/// Returns a command with one of 65,536 keys.
fn command(number: u64) -> (u64, u64) {
    (number % (1 << 16), number)
}

/// Keeps this many commands outstanding. Returns how many were answered per second.
fn pipeline(
    replica: &Replica<Table>,
    outstanding: usize,
    lasts: Duration,
    mut next: impl FnMut() -> (u64, u64),
) -> Result<Vec<f64>> {
    let before = replica.read(|table| table.commands)?;
    let (mut answered, mut pending) = (0, VecDeque::new());
    let began = Instant::now();
    while began.elapsed() < lasts {
        while pending.len() < outstanding {
            pending.push_back(replica.submit(next())?);
        }
        // Takes all responses that have arrived with the first one.
        let first = pending.pop_front().ok_or("nothing is outstanding")?;
        first.wait(PATIENCE)?;
        answered += 1;
        while let Some(first) = pending.pop_front() {
            match first.wait(Duration::ZERO) {
                Ok(()) => answered += 1,
                Err(ProposeError::TimedOut(first)) => {
                    pending.push_front(first);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
    let rate = answered as f64 / began.elapsed().as_secs_f64();
    answered += pending.len() as u64;
    pending.into_iter().try_for_each(|pending| pending.wait(PATIENCE))?;
    let applied = replica.read(|table| table.commands)? - before;
    if applied != answered {
        return Err(format!("{answered} responses to {applied} applied commands").into());
    }
    Ok(vec![rate])
}

fn read_all(replica: &Replica<Table>, lasts: Duration) -> Result<Vec<f64>> {
    let reads = AtomicU64::new(0);
    let began = Instant::now();
    thread::scope(|scope| {
        let read = || -> Result<()> {
            while began.elapsed() < lasts {
                replica.read(|_| ())?;
                reads.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(read)).collect();
        readers
            .into_iter()
            .try_for_each(|reader| reader.join().map_err(|_| "a reader has panicked")?)
    })?;
    Ok(vec![reads.into_inner() as f64 / began.elapsed().as_secs_f64()])
}
