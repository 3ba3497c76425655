//! The client learns how long to wait.

use std::time::Duration;

use super::world::Behaviour::*;
use super::world::{HOUR, MILLISECOND, SECOND, TIMEOUT, World};
use crate::caller::Caller;
use crate::watcher::Watcher;

/// Proposes a command of this size, and returns how many attempts it needed.
fn attempts_for(world: &World, client: &Caller<World>, bytes: usize) -> usize {
    world.state().attempts.clear();
    client.propose::<u64>(&"x".repeat(bytes)).unwrap();
    world.state().attempts.len()
}

/// Returns the time of a command whose first attempt meets a frozen server.
fn failover_time(world: &World, client: &Caller<World>, bytes: usize) -> Duration {
    world.state().script.push_back(Frozen);
    world.time(|| attempts_for(world, client, bytes))
}

/// With 1,010 ms the retry succeeds after 10 ms, which must not count as the time of a command
/// (Karn's problem).
#[test]
fn only_the_first_of_many_slow_commands_is_repeated() {
    for milliseconds in [1_010, 1_500, 3_000, 5_000] {
        let world = World::new(&[SlowCommands(milliseconds * MILLISECOND); 3]);
        let client = world.client(TIMEOUT);
        assert_eq!(attempts_for(&world, &client, 1), 2);
        for _ in 0..100 {
            assert_eq!(attempts_for(&world, &client, 1), 1, "{milliseconds} ms");
        }
    }
}

#[test]
fn commands_that_gradually_get_slower_are_never_repeated() {
    let world = World::new(&[Works; 3]);
    let client = world.client(TIMEOUT);
    for step in 1..=16 {
        world.state().servers.fill(SlowCommands(step * 300 * MILLISECOND));
        assert_eq!(attempts_for(&world, &client, 1), 1);
    }
}

#[test]
fn many_fast_commands_do_not_erase_a_recent_slow_one() {
    let world = World::new(&[Works; 3]);
    let client = world.client(TIMEOUT);
    world.state().script.extend([SlowCommands(3 * SECOND); 2]);
    assert_eq!(attempts_for(&world, &client, 1), 2);
    for _ in 0..20 {
        for _ in 0..1_000 {
            attempts_for(&world, &client, 1);
        }
        world.state().script.push_back(SlowCommands(3 * SECOND));
        assert_eq!(attempts_for(&world, &client, 1), 1);
    }
}

#[test]
fn neither_a_pause_nor_fast_queries_erase_the_time_of_commands() {
    let world = World::new(&[SlowCommands(1_010 * MILLISECOND); 3]);
    let client = world.client(TIMEOUT);
    assert_eq!(attempts_for(&world, &client, 1), 2);
    for _ in 0..10 {
        world.state().advance(HOUR);
        client.query(&[]).unwrap();
        assert_eq!(attempts_for(&world, &client, 1), 1);
    }
}

#[test]
fn a_quick_refusal_does_not_end_the_back_off() {
    let world = World::new(&[SlowCommands(1_010 * MILLISECOND); 3]);
    let client = world.client(TIMEOUT);
    assert_eq!(attempts_for(&world, &client, 1), 2);
    world.state().script.push_back(Busy);
    assert_eq!(attempts_for(&world, &client, 1), 2);
}

#[test]
fn one_fast_command_after_a_failover_makes_the_next_failover_quick_again() {
    let world = World::new(&[Works; 3]);
    let client = world.client(TIMEOUT);
    for _ in 0..10 {
        assert_eq!(failover_time(&world, &client, 1).as_secs(), 1);
        attempts_for(&world, &client, 1);
    }
}

#[test]
fn a_failover_is_quick_again_a_minute_after_the_last_slow_command() {
    for bytes in [1, 1 << 20] {
        let world = World::new(&[SlowCommands(4 * SECOND); 3]);
        let client = world.client(TIMEOUT);
        attempts_for(&world, &client, bytes);
        world.state().servers.fill(Works);
        for _ in 0..7 {
            world.state().advance(10 * SECOND);
            attempts_for(&world, &client, bytes);
        }
        assert_eq!(failover_time(&world, &client, bytes).as_secs(), 1, "{bytes} bytes");
    }
}

#[test]
fn a_request_that_takes_longer_than_a_working_server_should_gets_more_time() {
    let world = World::new(&[Slow(7 * SECOND); 3]);
    world.client(TIMEOUT).query(&[]).unwrap();
    assert_eq!(world.state().attempts, [0, 1, 2]);
}

#[test]
fn a_slow_handshake_gets_more_time_in_each_round() {
    let world = World::new(&[SlowToConnect(3 * SECOND); 2]);
    world.client(TIMEOUT).query(&[]).unwrap();
    assert_eq!(world.state().attempts, [0, 1, 0, 1, 0]);
}

#[test]
fn uploads_at_sixteen_kibibytes_per_second_are_not_repeated() {
    let world = World::new(&[SlowUpload(16 << 10); 3]);
    let client = world.client(HOUR);
    for _ in 0..10 {
        for bytes in [1, 15_000, 17_000, 32_000, 250_000, 1 << 20] {
            assert_eq!(attempts_for(&world, &client, bytes), 1, "{bytes} bytes");
        }
    }
}

#[test]
fn an_upload_is_repeated_once_when_a_fast_link_becomes_slow() {
    let world = World::new(&[Works; 3]);
    let client = world.client(TIMEOUT);
    for _ in 0..3 {
        attempts_for(&world, &client, 250_000);
        world.state().advance(HOUR);
    }
    world.state().servers.fill(SlowUpload(16 << 10));
    assert_eq!(attempts_for(&world, &client, 250_000), 2);
    assert_eq!(attempts_for(&world, &client, 250_000), 1);
}

#[test]
fn a_slow_download_is_not_repeated_and_does_not_slow_down_a_failover() {
    let world = World::new(&[Works; 3]);
    let client = world.client(TIMEOUT);
    world.state().script.push_back(SlowDownload(25 * SECOND));
    assert_eq!(attempts_for(&world, &client, 1), 1);
    assert_eq!(failover_time(&world, &client, 1).as_secs(), 1);
}

#[test]
fn a_watch_does_not_repeat_a_slow_download() {
    let world = World::new(&[SlowDownload(25 * SECOND)]);
    world.state().changes.push_back(30 * SECOND);
    let client = world.client(TIMEOUT);
    let mut watcher = Watcher::new(&());
    for expected in [0, 1] {
        assert_eq!(watcher.next::<u64>(&client).unwrap().unwrap(), expected);
    }
    assert_eq!(world.state().attempts.len(), 2);
}
