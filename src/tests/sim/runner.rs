//! The seeds and the trace of this simulation. [`harness::seeds`] lists the variables that select
//! them.

use std::fmt;
use std::time::Duration;

pub(super) use harness::seeds::run_seeds;
use harness::seeds::{is_traced, seed_count};

/// Returns how many seeds the main test runs.
pub(super) fn seeds() -> u64 {
    seed_count(20)
}

/// Prints a step of the simulation if `SIMULATION_TRACE` is 1.
pub(super) fn trace(now: Duration, step: fmt::Arguments<'_>) {
    if is_traced() {
        eprintln!("{now:>12?} {step}");
    }
}
