//! The proof of the guarantees: a history of random operations under random faults is linearizable.

mod amnesia;
mod availability;
pub(crate) mod changes;
pub(crate) mod coincidences;
pub(crate) mod commands;
pub(crate) mod comparison;
pub(crate) mod disks;
mod history;
mod journal;
pub(crate) mod load;
mod notes;
pub(crate) mod partitions;
mod reused_pid;
pub(crate) mod scenarios;
mod second_cluster;
pub(crate) mod snapshots;
mod trial;

use std::num::NonZero;
use std::ops::Range;
use std::panic::{RefUnwindSafe, catch_unwind};
use std::thread;

use crate::rules;
use crate::testing::tests::trial::run;

/// Reads a number from the environment.
fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

/// Runs seeds on all cores, and names the first ones that fail.
fn run_all(seeds: Range<u64>, run: impl Fn(u64) + RefUnwindSafe + Sync) {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let fails = |seed: &u64| catch_unwind(|| run(*seed)).is_err();
    let failed: Vec<u64> = thread::scope(|scope| {
        let spawn = |core| {
            let share = seeds.clone().skip(core).step_by(cores);
            scope.spawn(move || share.filter(fails).take(5).collect::<Vec<_>>())
        };
        let threads: Vec<_> = (0..cores).map(spawn).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

/// `SIMULATION_SEED` sets the first seed, and `SIMULATION_SEEDS` their number. `SIMULATION_WITHOUT` names a
/// rule to switch off, which shows how soon the simulation finds such a mistake.
#[test]
fn histories_are_linearizable() {
    let first = setting("SIMULATION_SEED");
    let count = setting("SIMULATION_SEEDS").unwrap_or(if first.is_some() { 1 } else { 1_000 });
    let first = first.unwrap_or(0);
    let rule = |name| *rules::ALL.iter().find(|rule| format!("{rule:?}") == name).unwrap();
    match std::env::var("SIMULATION_WITHOUT").map(rule) {
        Ok(rule) => rule.without(|| (first..first + count).for_each(run)),
        Err(_) => run_all(first..first + count, run),
    }
}
