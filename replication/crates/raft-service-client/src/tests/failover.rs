//! The choice of servers, and the time of a call.

use std::time::Duration;

use super::world::Behaviour::*;
use super::world::{HOUR, MILLISECOND, SECOND, TIMEOUT, World};
use crate::ProposeError;

#[test]
fn calls_begin_at_the_leader_if_the_client_has_its_url() {
    let cases =
        [("http://10.0.0.2", [0, 2]), ("http://10.0.0.2/", [0, 2]), ("http://elsewhere", [0, 0])];
    for (leader_url, expected) in cases {
        let world = World::new(&[Works; 3]);
        world.state().leader_url = Some(leader_url.to_owned());
        let client = world.client(TIMEOUT);
        client.query(&[]).unwrap();
        client.query(&[]).unwrap();
        assert_eq!(world.state().attempts, expected);
    }
}

#[test]
fn a_dead_server_costs_no_pause() {
    let world = World::new(&[Down, Down, Works]);
    world.client(TIMEOUT).query(&[]).unwrap();
    assert_eq!(world.state().now, 3 * MILLISECOND);
}

#[test]
fn a_frozen_server_costs_one_second() {
    let world = World::new(&[Frozen, Works, Works]);
    world.client(TIMEOUT).propose::<u64>(&()).unwrap();
    assert_eq!(world.state().now, SECOND + 2 * MILLISECOND);
}

#[test]
fn an_unreachable_leader_is_tried_only_every_ten_seconds() {
    let world = World::new(&[Frozen, Works, Works]);
    world.state().leader_url = Some("http://10.0.0.0".to_owned());
    let client = world.client(TIMEOUT);
    while world.state().now < 30 * SECOND {
        client.query(&[]).unwrap();
    }
    assert_eq!(world.state().attempts.iter().filter(|server| **server == 0).count(), 3);
}

#[test]
fn calls_that_are_too_short_for_a_second_attempt_still_leave_a_frozen_server() {
    let world = World::new(&[Frozen, Works]);
    let client = world.client(SECOND / 2);
    client.query(&[]).unwrap_err();
    client.query(&[]).unwrap();
}

#[test]
fn the_response_follows_the_end_of_an_outage_within_a_quarter_of_a_second() {
    for outage in (1..100).map(|step| step * 200 * MILLISECOND) {
        let world = World::new(&[Down, Busy, Busy]);
        world.state().repair_at = outage;
        world.client(TIMEOUT).propose::<u64>(&()).unwrap();
        assert!(world.state().now < outage + 260 * MILLISECOND, "{outage:?}");
    }
}

#[test]
fn a_long_outage_causes_at_most_eight_attempts_per_second_and_server() {
    let world = World::new(&[Busy]);
    world.client(100 * SECOND).query(&[]).unwrap_err();
    assert!((400..=800).contains(&world.state().attempts.len()));
}

#[test]
fn no_attempt_takes_more_than_sixteen_seconds() {
    let world = World::new(&[Frozen; 3]);
    world.state().repair_at = HOUR;
    world.client(Duration::MAX).query(&[]).unwrap();
    assert!(world.state().now < HOUR + 17 * SECOND);
}

#[test]
fn the_timeout_includes_the_request_for_an_id() {
    for behaviour in [Down, Frozen] {
        let world = World::new(&[Slow(SECOND / 2)]);
        world.state().script.extend([behaviour; 1_000]);
        world.client(TIMEOUT).propose::<u64>(&()).unwrap_err();
        assert_eq!(world.state().now, TIMEOUT);
    }
}

#[test]
fn a_timeout_names_the_failure_of_each_server() {
    let world = World::new(&[Down, Frozen, Busy]);
    let result = world.client(TIMEOUT).propose::<u64>(&());
    let Err(ProposeError::NotApplied(error)) = result else { panic!("{result:?}") };
    assert_eq!(
        error.to_string(),
        "no server has given a result in time; http://10.0.0.0: connection refused; http://10.0.0.1: timeout; \
         http://10.0.0.2: an error (status 503, code busy)"
    );
}
