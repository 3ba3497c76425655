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

use harness::seeds::{run_seeds, seed_count};

use self::scenario::Scenario;
use self::world::World;
use crate::job::credits::WINDOW;

#[test]
fn jobs_keep_their_promises_for_every_seed() {
    run_seeds(seed_count(500), |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let scenario = Scenario::draw(&mut random);
        let mut world = World::new(&scenario, random);
        world.run();
        world.check_outcomes();
    });
}

#[test]
fn no_inbox_grows_while_one_server_of_a_cycle_keeps_reading() {
    run_seeds(seed_count(500) / 50, |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        let scenario = Scenario::draw_slow_boss(&mut random);
        let mut world = World::new(&scenario, random);
        world.run();
        world.check_outcomes();
        // Until the boss reads its first result it can look stuck, so a window may double once.
        let backlog = world.largest_backlog;
        assert!((WINDOW / 2..WINDOW * 3).contains(&backlog), "an inbox has held {backlog} bytes");
    });
}
