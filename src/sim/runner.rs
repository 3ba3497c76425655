//! Selects the seeds, runs them, and prints the steps of a single seed.

use std::num::NonZero;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::time::Duration;
use std::{fmt, thread};

/// How many seeds are run, unless `SIMULATION_SEEDS` is set.
const SEEDS: u64 = 20;

/// Prints a step of the simulation if a single seed is run.
pub(super) fn trace(now: Duration, step: fmt::Arguments<'_>) {
    static TRACED: LazyLock<bool> = LazyLock::new(|| setting("SIMULATION_SEED").is_some());
    if *TRACED {
        eprintln!("{now:>12?} {step}");
    }
}

pub(super) fn seeds() -> u64 {
    setting("SIMULATION_SEEDS").unwrap_or(SEEDS)
}

/// Runs this many seeds on all cores, and at least one. `SIMULATION_SEED` selects a single seed.
pub(super) fn run_seeds(seeds: u64, run: impl Fn(u64) + RefUnwindSafe + Sync) {
    let seeds = match setting("SIMULATION_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..seeds.max(1),
    };
    let cores = thread::available_parallelism().map_or(1, NonZero::get);

    let failed: Vec<u64> = thread::scope(|scope| {
        let mut threads = Vec::new();
        for core in 0..cores {
            let share = seeds.clone().skip(core).step_by(cores);
            threads.push(scope.spawn(|| failed_seeds(share, &run)));
        }
        let mut failed = Vec::new();
        for thread in threads {
            failed.extend(thread.join().unwrap());
        }
        failed
    });
    assert!(failed.is_empty(), "replay a failed seed with SIMULATION_SEED=<seed>: {failed:?}");
}

/// Runs the seeds, and returns those that fail. Stops after ten of them.
fn failed_seeds(
    seeds: impl Iterator<Item = u64>,
    run: &(impl Fn(u64) + RefUnwindSafe),
) -> Vec<u64> {
    let mut failed = Vec::new();
    for seed in seeds {
        if catch_unwind(|| run(seed)).is_err() {
            failed.push(seed);
        }
        if failed.len() == 10 {
            break;
        }
    }
    failed
}

/// Reads a number from the environment.
fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}
