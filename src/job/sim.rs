//! Simulates jobs in virtual time.
//!
//! Each process runs the real [`Protocol`](super::protocol::Protocol), between a random [`closure`]
//! and a [`network`] that behaves as `Server` promises. Every step checks the promises of `Job` and
//! the bound of the credits against what really happened, and every job has to end. The
//! [`scenario`] decides what else is expected.
//!
//! Each run depends only on its seed: see [`harness::seeds`].

mod closure;
mod network;
mod process;
mod scenario;
mod world;

use fastrand::Rng;
use harness::seeds::{run_seeds, seed_count};

use self::scenario::Scenario;
use self::world::World;
use crate::job::credits::WINDOW;

/// Runs and checks one scenario. Returns the [largest backlog](World::largest_backlog).
fn simulate(seed: u64, draw: fn(&mut Rng) -> Scenario) -> u64 {
    let mut random = Rng::with_seed(seed);
    let scenario = draw(&mut random);
    let mut world = World::new(&scenario, random);
    world.run();
    world.check_outcomes();
    world.largest_backlog
}

#[test]
fn jobs_keep_their_promises_for_every_seed() {
    run_seeds(seed_count(500), |seed| {
        simulate(seed, Scenario::draw);
    });
}

#[test]
fn no_inbox_grows_while_one_server_of_a_cycle_keeps_reading() {
    run_seeds(seed_count(500) / 50, |seed| {
        let backlog = simulate(seed, Scenario::draw_slow_boss);
        // Until the boss reads its first result it can look stuck, so a window may double once.
        assert!((WINDOW / 2..WINDOW * 3).contains(&backlog), "an inbox has held {backlog} bytes");
    });
}

#[test]
fn the_sink_of_a_pipeline_names_an_indirect_source_that_fails_slowly() {
    run_seeds(seed_count(500) / 50, |seed| {
        simulate(seed, Scenario::draw_failing_pipeline);
    });
}
