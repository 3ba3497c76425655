//! The clients. They run in the process of a server, and are the same for both libraries.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use lab::table::percentile;
use serde::{Deserialize, Serialize};

/// A server whose state machine counts commands. Each write copies its command.
pub trait Service: Sync {
    fn is_leader(&self) -> bool;
    /// Returns the count of this server, which may be stale.
    fn applied(&self) -> u64;
    /// Returns the count with a linearizable read.
    fn read(&self) -> Result<u64>;
    fn write(&self, command: &[u8]) -> Result<()>;
    /// Keeps this many writes outstanding until the end. Returns the latency of each.
    fn pipeline(&self, command: &[u8], outstanding: usize, end: Instant) -> Result<Vec<Duration>>;
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Load {
    /// This many threads write, and wait for each response.
    Writers(usize),
    Readers(usize),
    /// This many writes are outstanding, without a thread for each.
    Outstanding(usize),
}

#[derive(Serialize, Deserialize)]
pub struct Outcome {
    pub answered: u64,
    pub per_second: f64,
    pub median: Duration,
    pub p99: Duration,
}

impl Load {
    /// Runs the clients. Fails if any operation fails.
    pub fn run(
        self,
        service: &impl Service,
        command: &[u8],
        duration: Duration,
    ) -> Result<Outcome> {
        let started = Instant::now();
        let end = started + duration;
        let mut latencies = match self {
            Self::Writers(count) => in_threads(count, end, || service.write(command))?,
            Self::Readers(count) => in_threads(count, end, || service.read().map(drop))?,
            Self::Outstanding(count) => service.pipeline(command, count, end)?,
        };
        Ok(Outcome {
            answered: latencies.len() as u64,
            per_second: latencies.len() as f64 / started.elapsed().as_secs_f64(),
            median: percentile(&mut latencies, 50),
            p99: percentile(&mut latencies, 99),
        })
    }
}

fn in_threads(
    count: usize,
    end: Instant,
    operation: impl Fn() -> Result<()> + Sync,
) -> Result<Vec<Duration>> {
    let client = || -> Result<Vec<Duration>> {
        let mut latencies = Vec::new();
        loop {
            let started = Instant::now();
            if started >= end {
                return Ok(latencies);
            }
            operation()?;
            latencies.push(started.elapsed());
        }
    };
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for _ in 0..count {
            clients.push(scope.spawn(client));
        }
        let mut latencies = Vec::new();
        for client in clients {
            latencies.extend(client.join().expect("a panic exits")?);
        }
        Ok(latencies)
    })
}
