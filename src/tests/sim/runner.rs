//! Selects the seeds of the simulation, and prints its trace. [`harness::seeds`] lists the
//! environment variables that control both.

use std::fmt;
use std::sync::LazyLock;

pub(super) use harness::seeds::run_seeds;
use harness::seeds::{is_traced, seed_count};
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;

use crate::time::Time;

/// Returns how many seeds the main test runs.
pub(super) fn seeds() -> u64 {
    seed_count(20)
}

/// Prints a step of the simulation if `SIMULATION_TRACE` is 1.
pub(super) fn trace(now: Time, step: fmt::Arguments<'_>) {
    if is_traced() {
        eprintln!("{now:>12?} {step}");
    }
}

/// Keeps the warnings of a server off the real stderr, which thousands of seeds would flood.
pub(super) fn capture_warnings<T>(act: impl FnOnce() -> T) -> T {
    static SINK: LazyLock<Dispatch> = LazyLock::new(|| {
        let warnings = Targets::new().with_target("raft_cluster::server", Level::WARN);
        Dispatch::new(tracing_subscriber::registry().with(warnings))
    });
    harness::keep_log_enabled();
    tracing::dispatcher::with_default(&SINK, act)
}
