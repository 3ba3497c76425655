//! Simulates jobs in virtual time.
//!
//! Each simulated process runs the real [`JobRelay`](super::relay::JobRelay) with real channels.
//! The application is a random [`closure`], and the servers are replaced by a [`network`] that
//! gives the guarantees of `Server`. Every step checks the promises of `Job`, and that no source
//! exceeds its credit. Every job has to end, and the [`scenario`] says which outcome is expected.
//!
//! Each run depends only on its seed: see [`harness::seeds`].

mod closure;
mod network;
mod process;
mod relay_server;
mod scenario;
mod world;

use fastrand::Rng;
use harness::seeds::{run_seeds, seed_count};

use self::scenario::Scenario;
use self::world::World;
use crate::id::Pid;
use crate::job::credits::WINDOW;

/// Runs the scenario that `draw` generates from `seed`, and checks its outcomes. Then calls
/// `check`, with which a test adds its own assertions.
fn simulate(seed: u64, draw: fn(&mut Rng) -> Scenario, check: fn(&World<'_>)) {
    let mut random = Rng::with_seed(seed);
    let scenario = draw(&mut random);
    let mut world = World::new(&scenario, random);
    world.run();
    world.check_outcomes();
    check(&world);
}

#[test]
fn jobs_keep_their_promises_for_every_seed() {
    run_seeds(seed_count(500), |seed| simulate(seed, Scenario::draw, |_| {}));
}

#[test]
fn no_inbox_grows_while_one_server_of_a_cycle_keeps_reading() {
    run_seeds(seed_count(500) / 50, |seed| {
        simulate(seed, Scenario::draw_slow_boss, |world| {
            let bytes = world.largest_backlog;
            // Allow the limit of an inbox (`WINDOW`) to double once. Until the server that hands
            // out the tasks has read its first result, it can look deadlocked, and the job resolves
            // a deadlock by doubling that limit.
            assert!((WINDOW / 2..WINDOW * 3).contains(&bytes), "an inbox has held {bytes} bytes");
        });
    });
}

#[test]
fn the_sink_of_a_pipeline_names_an_indirect_source_that_fails_slowly() {
    run_seeds(seed_count(500) / 50, |seed| simulate(seed, Scenario::draw_failing_pipeline, |_| {}));
}

#[test]
fn a_failure_ends_the_inbox_of_a_slow_reader_soon_and_without_a_gap() {
    run_seeds(seed_count(500) / 50, |seed| {
        simulate(seed, Scenario::draw_failure_behind_backlog, |world| {
            let left = world.closure(Pid::new(1)).readable.len();
            assert!((1..=16).contains(&left), "{left} messages precede the end of the inbox");
        });
    });
}

#[test]
fn no_message_overtakes_the_news_of_a_gap() {
    run_seeds(seed_count(500) / 5, |seed| simulate(seed, Scenario::draw_gap_before_burst, |_| {}));
}

#[test]
fn a_fast_reader_gets_its_backlog_in_growing_chunks() {
    run_seeds(seed_count(500) / 50, |seed| {
        simulate(seed, Scenario::draw_fast_reader, |world| {
            let chunk = world.closure(Pid::new(1)).fullest_inbox;
            assert!(chunk >= 64, "the inbox has held at most {chunk} messages");
        });
    });
}

#[test]
fn credit_does_not_wait_behind_messages_to_a_slow_peer() {
    run_seeds(seed_count(500) / 50, |seed| {
        simulate(seed, Scenario::draw_fast_flow_beside_slow_one, |world| {
            let fast = world.closure(Pid::new(1)).read_at.unwrap().since_start();
            let slow = world.closure(Pid::new(2)).read_at.unwrap().since_start();
            assert!(fast < slow / 2, "the fast flow takes {fast:?}, and the slow one {slow:?}");
        });
    });
}
