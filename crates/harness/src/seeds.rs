//! Selects and runs the seeds of the simulations.
//!
//! | variable | meaning |
//! |---|---|
//! | `SIMULATION_SEED` | the first seed, which is 0 by default. Without `SIMULATION_SEEDS`, only this seed runs |
//! | `SIMULATION_SEEDS` | the number of seeds |
//! | `SIMULATION_THREADS` | the number of threads; by default, one for each core |
//! | `SIMULATION_TRACE` | if it is 1, the simulation prints its steps |

use std::num::NonZero;
use std::ops::Range;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::{env, thread};

/// A thread gives up after this many failed seeds, because further ones rarely show anything new.
const MAX_FAILURES: usize = 10;

/// Returns how many seeds the environment asks for, or `default` if it names neither a number nor a
/// seed.
pub fn seed_count(default: u64) -> u64 {
    match (setting("SIMULATION_SEEDS"), setting("SIMULATION_SEED")) {
        (Some(count), _) => count,
        (None, Some(_)) => 1,
        (None, None) => default,
    }
}

/// Runs `count` consecutive seeds from `SIMULATION_SEED` on, and panics if any of them does.
///
/// At least one seed runs, so an expensive test can ask for a fraction of [`seed_count`].
#[track_caller]
pub fn run_seeds(count: u64, run: impl Fn(u64) + RefUnwindSafe + Sync) {
    let first = setting("SIMULATION_SEED").unwrap_or(0);
    let failed = failures(first..first + count.max(1), run);
    assert!(failed.is_empty(), "these seeds fail: {failed:?}. Replay one with SIMULATION_SEED");
}

/// Runs exactly these cases, whichever seeds the environment asks for, and panics if any of them
/// does.
///
/// ```
/// let check = || harness::seeds::run_all(0..100, |case| assert!(case != 7 && case != 42));
/// let panic = std::panic::catch_unwind(check).unwrap_err();
/// assert_eq!(panic.downcast_ref::<String>().unwrap(), "these cases fail: [7, 42]");
/// ```
#[track_caller]
pub fn run_all(cases: Range<u64>, run: impl Fn(u64) + RefUnwindSafe + Sync) {
    let failed = failures(cases, run);
    assert!(failed.is_empty(), "these cases fail: {failed:?}");
}

/// Returns whether the simulation should print its steps.
pub fn is_traced() -> bool {
    static IS_TRACED: LazyLock<bool> = LazyLock::new(|| setting("SIMULATION_TRACE") == Some(1));
    *IS_TRACED
}

/// Reads a number from the environment.
pub fn setting(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Shares the seeds among the threads, and returns those that panic in ascending order.
fn failures(seeds: Range<u64>, run: impl Fn(u64) + RefUnwindSafe + Sync) -> Vec<u64> {
    let thread_count = match setting("SIMULATION_THREADS") {
        Some(count) => count.max(1) as usize,
        None => thread::available_parallelism().map_or(1, NonZero::get),
    };
    let fails = |seed: &u64| catch_unwind(|| run(*seed)).is_err();

    let mut failed = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for number in 0..thread_count {
            let share = seeds.clone().skip(number).step_by(thread_count);
            threads.push(scope.spawn(|| Vec::from_iter(share.filter(fails).take(MAX_FAILURES))));
        }
        for thread in threads {
            failed.extend(thread.join().unwrap());
        }
    });
    failed.sort_unstable();
    failed
}
