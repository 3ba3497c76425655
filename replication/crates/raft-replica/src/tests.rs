//! The tests of whole clusters: scenarios, and the randomized simulation.

mod formats;
mod journal;
mod scenarios;
mod simulation;

use std::thread;

use harness::seeds::{run_all, setting};

use crate::engine::Settings;

/// Returns settings with which servers take many snapshots, and send one to each follower that is
/// behind.
fn small_log() -> Settings {
    Settings {
        snapshot_after_bytes: 4_000,
        trailing_bytes: 1_000,
        history_bytes: 0,
        chunk_bytes: 1_000,
        reserve_bytes_per_member: 1_000,
        ..Settings::default()
    }
}

/// Prints the seed if the test panics.
struct NameSeed(u64);

impl Drop for NameSeed {
    fn drop(&mut self) {
        if thread::panicking() {
            let Self(seed) = self;
            eprintln!("This happened with seed {seed}.");
        }
    }
}
