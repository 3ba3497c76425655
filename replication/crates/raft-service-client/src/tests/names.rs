//! Host names and their addresses.

use std::time::Duration;

use super::world::Behaviour::*;
use super::world::{HOUR, MILLISECOND, SECOND, TIMEOUT, World};
use crate::ProposeError;
use crate::caller::Caller;

const NAME: &str = "service";

/// Returns a client with one url, whose name resolves to the addresses of these servers.
fn client(world: &World, servers: &[usize]) -> Caller<World> {
    world.state().names.insert(NAME, servers.to_vec());
    world.client_of([NAME], TIMEOUT)
}

/// Sends ten queries per second, and returns the time of the slowest.
fn query_for(world: &World, client: &Caller<World>, duration: Duration) -> Duration {
    let end = world.state().now + duration;
    let mut slowest = Duration::ZERO;
    while world.state().now < end {
        slowest = slowest.max(world.time(|| client.query(&[]).unwrap()));
        world.state().advance(99 * MILLISECOND);
    }
    slowest
}

#[test]
fn an_ip_address_needs_no_lookup() {
    let world = World::new(&[Down, Works]);
    query_for(&world, &world.client(TIMEOUT), 100 * SECOND);
    assert_eq!(world.state().lookup_count, 0);
}

#[test]
fn a_name_is_looked_up_every_thirty_seconds() {
    let world = World::new(&[Works]);
    query_for(&world, &client(&world, &[0]), 100 * SECOND);
    assert_eq!(world.state().lookup_count, 4);
}

#[test]
fn an_outage_causes_at_most_one_lookup_per_second() {
    let world = World::new(&[Down]);
    client(&world, &[0]).query(&[]).unwrap_err();
    assert!((20..=30).contains(&world.state().lookup_count));
}

#[test]
fn the_first_call_continues_as_soon_as_its_lookup_has_finished() {
    let world = World::new(&[Works]);
    world.state().lookup_time = 5 * SECOND;
    client(&world, &[0]).query(&[]).unwrap();
    assert_eq!(world.state().now, 5 * SECOND + MILLISECOND);
    assert_eq!(world.state().lookup_count, 1);
}

#[test]
fn a_slow_lookup_does_not_delay_calls_to_other_urls() {
    let world = World::new(&[Works]);
    world.state().lookup_time = HOUR;
    world.client_of([NAME, "10.0.0.0"], TIMEOUT).query(&[]).unwrap();
    assert_eq!(world.state().now, MILLISECOND);
}

#[test]
fn failing_name_servers_do_not_delay_calls() {
    for lookup_time in [MILLISECOND, 20 * SECOND, 2 * HOUR] {
        let world = World::new(&[Works]);
        let client = client(&world, &[0]);
        client.query(&[]).unwrap();
        world.state().names.clear();
        world.state().lookup_time = lookup_time;
        assert_eq!(query_for(&world, &client, HOUR), MILLISECOND);
    }
}

#[test]
fn calls_follow_a_name_although_its_old_address_still_works() {
    let world = World::new(&[Works, Works]);
    let client = client(&world, &[0]);
    client.query(&[]).unwrap();
    world.state().names.insert(NAME, vec![1]);
    query_for(&world, &client, 31 * SECOND);
    assert_eq!(world.state().attempts.last(), Some(&1));
}

#[test]
fn a_call_follows_a_name_soon_after_its_old_address_has_failed() {
    for behaviour in [Down, Unreachable, Frozen, Busy] {
        let world = World::new(&[Works, Works]);
        let client = client(&world, &[0]);
        client.query(&[]).unwrap();
        world.state().names.insert(NAME, vec![1]);
        world.state().servers[0] = behaviour;
        let time = world.time(|| client.query(&[]).unwrap());
        assert!(time < 1_300 * MILLISECOND, "{behaviour:?}: {time:?}");
    }
}

#[test]
fn a_call_tries_all_addresses_and_the_next_call_begins_at_the_one_that_worked() {
    for behaviour in [Down, Unreachable, Frozen, Busy, CutOff] {
        let world = World::new(&[behaviour, behaviour, Works]);
        let client = client(&world, &[0, 1, 2]);
        client.query(&[]).unwrap();
        client.query(&[]).unwrap();
        assert_eq!(world.state().attempts, [0, 1, 2, 2], "{behaviour:?}");
    }
}

#[test]
fn each_unreachable_address_costs_one_second() {
    let mut servers = [Unreachable; 9];
    servers[8] = Works;
    let world = World::new(&servers);
    client(&world, &[0, 1, 2, 3, 4, 5, 6, 7, 8]).query(&[]).unwrap();
    assert_eq!(world.state().now.as_secs(), 8);
}

#[test]
fn a_failover_tries_another_url_before_another_address_of_the_same_one() {
    let world = World::new(&[Frozen, Frozen, Works]);
    world.state().names.extend([("dual-stack", vec![0, 1]), ("other", vec![2])]);
    world.client_of(["dual-stack", "other"], TIMEOUT).query(&[]).unwrap();
    assert_eq!(world.state().attempts, [0, 2]);
}

#[test]
fn a_hint_to_the_leader_does_not_lead_back_to_its_unreachable_address() {
    let world = World::new(&[Unreachable, Works]);
    world.state().leader_url = Some(format!("http://{NAME}"));
    let client = client(&world, &[0, 1]);
    client.query(&[]).unwrap();
    assert_eq!(query_for(&world, &client, 100 * SECOND), MILLISECOND);
}

#[test]
fn without_threads_a_call_does_a_lookup_only_if_no_known_address_works() {
    let world = World::new(&[Works, Works]);
    world.state().can_start_threads = false;
    world.state().lookup_time = 5 * SECOND;
    let client = client(&world, &[0]);
    client.query(&[]).unwrap();
    assert_eq!(query_for(&world, &client, 100 * SECOND), MILLISECOND);

    world.state().names.insert(NAME, vec![1]);
    world.state().servers[0] = Down;
    client.query(&[]).unwrap();
    assert_eq!(world.state().lookup_count, 2);
}

#[test]
fn a_failed_lookup_is_repeated_within_the_next_call() {
    let world = World::new(&[Works]);
    let client = world.client_of([NAME], 2 * SECOND);
    client.query(&[]).unwrap_err();
    world.state().names.insert(NAME, vec![0]);
    client.query(&[]).unwrap();
}

#[test]
fn a_timeout_names_each_address_and_each_unresolved_name() {
    let world = World::new(&[Down, Unreachable]);
    world.state().names.insert(NAME, vec![0, 1]);
    let result = world.client_of([NAME, "typo"], TIMEOUT).propose::<u64>(&());
    let Err(ProposeError::NotApplied(error)) = result else { panic!("{result:?}") };
    assert_eq!(
        error.to_string(),
        "no server has given a result in time; http://typo: cannot resolve typo: unknown name; \
         http://service: connection refused (at 10.0.0.0:80); http://service: timeout (at 10.0.0.1:80)"
    );
}
