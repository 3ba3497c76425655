//! Tests that a pause of a process does not shorten its timeouts.

use super::plan::{HEARTBEAT, LINGER, RECONNECT_GRACE};
use super::process::NEVER;
use super::world::World;
use crate::id::Pid;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const SEEDS: u64 = 20;

/// The output thread has no heartbeats to send here, because its attempts to connect get no answer.
#[test]
fn pause_without_a_connection_does_not_use_up_the_linger_time() {
    super::play_all(SEEDS, |seed| {
        let mut world = World::undisturbed(seed);
        world.isolate(ONE, NEVER);
        world.run_for(HEARTBEAT);
        world.processes[0].shut_down(false, world.now);
        world.run_for(HEARTBEAT / 10);
        world.processes[0].pause(world.now + LINGER, world.now);
        world.run_for(LINGER + LINGER / 2);
        assert_eq!(world.processes[0].pid, ONE, "the server has ended");
    });
}

/// The paused server sees only the beginning of the first outage and the whole second one.
#[test]
fn refusals_before_and_after_a_pause_do_not_add_up() {
    super::play_all(SEEDS, |seed| {
        let mut world = World::undisturbed(seed);
        world.run_for(HEARTBEAT * 2);
        world.kill(TWO, world.now + RECONNECT_GRACE / 2);
        world.run_for(RECONNECT_GRACE / 4);
        world.processes[0].pause(world.now + HEARTBEAT * 3, world.now);
        world.run_for(HEARTBEAT * 3 - HEARTBEAT / 100);
        world.kill(TWO, world.now + RECONNECT_GRACE * 9 / 10);
        world.run_for(HEARTBEAT);
        assert_eq!(world.downs(), 0);
    });
}
