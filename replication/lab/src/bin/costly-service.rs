//! A service whose requests name their own cost, for the part `overload` of the benchmark
//! `service`.
//!
//! It needs only `raft-service` and `serde`, so it also builds in
//! `replication/crates/raft-service/examples/` of another checkout.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use raft_service::{Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

/// A longer pause between two readings of the clock means that the thread was not running.
const MAX_STEP: Duration = Duration::from_micros(50);

#[derive(Clone, Default, Serialize, Deserialize)]
struct Costly {
    applied: u64,
}

#[derive(Serialize, Deserialize)]
struct Job {
    /// Only makes the request larger.
    padding: String,
    cpu_millis: u64,
    result_bytes: usize,
}

impl StateMachine for Costly {
    type Command = Job;
    type Response = String;

    fn apply(&mut self, job: Job, _: &Entry) -> String {
        self.applied += 1;
        job.run()
    }
}

impl Service for Costly {
    type Query = Job;
    type Answer = String;

    fn query(&self, job: &Job) -> String {
        job.run()
    }
}

impl Job {
    fn run(&self) -> String {
        use_cpu(Duration::from_millis(self.cpu_millis));
        "x".repeat(self.result_bytes)
    }
}

/// Spins until the thread has run for this time.
fn use_cpu(time: Duration) {
    let mut used = Duration::ZERO;
    let mut previous = Instant::now();
    while used < time {
        let now = Instant::now();
        used += MAX_STEP.min(now - previous);
        previous = now;
    }
}

fn main() -> ExitCode {
    raft_service::run(Costly::default)
}
