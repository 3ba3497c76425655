//! Runs servers under load and random faults, and checks their guarantees.

mod messages;
mod services;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Parser, ValueEnum};
use fastrand::Rng;
use lab::console::log;
use lab::worker;
use serde::{Deserialize, Serialize};

/// Runs servers under load and random faults, and checks their guarantees. Needs root.
#[derive(Parser)]
struct Args {
    #[arg(default_value = "messages")]
    workload: Workload,
    /// How long the soak runs
    #[arg(long, value_name = "N", default_value_t = 3.0)]
    minutes: f64,
    /// The seed that chooses the faults [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

/// What the soak runs. This is also the role of its workers.
#[derive(Clone, Copy, ValueEnum, Serialize, Deserialize)]
enum Workload {
    /// Plain servers, whose messages must arrive exactly once and in order
    Messages,
    /// Services that call each other, and are stopped by signals and failures
    Services,
    /// Only the part of `services` that restarts the stages of a pipeline
    Pipeline,
}

fn main() -> Result<()> {
    match worker::role()? {
        Some(Workload::Messages) => messages::server::run(&worker::request()?),
        Some(Workload::Services) => services::program::run(&worker::request()?),
        Some(Workload::Pipeline) => services::stage::run(&worker::request()?),
        None => soak(&Args::parse()),
    }
}

fn soak(args: &Args) -> Result<()> {
    let end = Instant::now() + Duration::try_from_secs_f64(args.minutes * 60.0)?;
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    log(&format!("seed {seed}"));
    match args.workload {
        Workload::Messages => messages::soak(end, &mut Rng::with_seed(seed)),
        Workload::Services => services::soak(end, seed, &[services::PIPELINE, services::MESH]),
        Workload::Pipeline => services::soak(end, seed, &[services::PIPELINE]),
    }
}

/// Picks a fault from rows with its weight, and its duration in milliseconds.
fn choose_fault<F: Copy>(schedule: &[(F, usize, Range<u64>)], random: &mut Rng) -> (F, Duration) {
    let mut weighted = Vec::new();
    for entry @ (_, weight, _) in schedule {
        weighted.extend(vec![entry; *weight]);
    }
    let (fault, _, millis) = weighted[random.usize(..weighted.len())];
    (*fault, Duration::from_millis(random.u64(millis.clone())))
}
