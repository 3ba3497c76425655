//! Watches.

use std::iter;
use std::time::Duration;

use super::world::Behaviour::*;
use super::world::{HOUR, MILLISECOND, SECOND, TIMEOUT, World};
use crate::Error;
use crate::watcher::Watcher;

/// Starts a watch, and takes its first answer.
fn watch(world: &World, timeout: Duration) -> impl Iterator<Item = Result<u64, Error>> {
    let client = world.client(timeout);
    let mut watcher = Watcher::new(&());
    let mut watch = iter::from_fn(move || watcher.next(&client));
    assert_eq!(watch.next().unwrap().unwrap(), 0);
    watch
}

#[test]
fn a_quiet_watch_outlasts_the_timeout_with_one_request_in_ten_seconds() {
    let world = World::new(&[Works]);
    world.state().changes.push_back(HOUR);
    assert_eq!(watch(&world, SECOND).next().unwrap().unwrap(), 1);
    assert_eq!(world.state().now, HOUR);
    assert_eq!(world.state().attempts.len(), 1 + 360);
}

#[test]
fn a_failover_causes_neither_an_error_nor_a_repeated_answer() {
    for behaviour in [Down, Frozen, CutOff, DropsResponse] {
        let world = World::new(&[Works; 2]);
        let mut watch = watch(&world, SECOND);
        world.state().servers[0] = behaviour;
        world.state().changes.push_back(HOUR);
        assert_eq!(watch.next().unwrap().unwrap(), 1, "{behaviour:?}");
    }
}

#[test]
fn a_watch_leaves_a_frozen_server_after_sixteen_seconds() {
    let world = World::new(&[Works; 2]);
    let mut watch = watch(&world, TIMEOUT);
    world.state().servers[0] = Frozen;
    world.state().changes.push_back(SECOND);
    assert_eq!(watch.next().unwrap().unwrap(), 1);
    assert!(world.state().now < 16 * SECOND + 20 * MILLISECOND);
}

#[test]
fn an_outage_is_reported_and_then_the_current_answer() {
    let world = World::new(&[Works]);
    let mut watch = watch(&world, TIMEOUT);
    world.state().servers.fill(Down);
    world.state().repair_at = 45 * SECOND;
    world.state().changes.push_back(HOUR);
    assert!(matches!(watch.next(), Some(Err(Error::TimedOut { .. }))));
    assert_eq!(watch.next().unwrap().unwrap(), 0);
}

#[test]
fn a_refusal_ends_the_watch() {
    let world = World::new(&[Works]);
    let mut watch = watch(&world, TIMEOUT);
    world.state().servers.fill(RejectsToken);
    assert!(matches!(watch.next(), Some(Err(Error::Service(_)))));
    assert!(watch.next().is_none());
}

#[test]
fn a_watch_polls_slowly_while_long_polls_are_rejected() {
    let world = World::new(&[RejectsLongPolls]);
    world.state().changes.push_back(100 * SECOND);
    assert_eq!(watch(&world, TIMEOUT).next().unwrap().unwrap(), 1);
    assert!(world.state().now < 106 * SECOND);
    assert!(world.state().attempts.len() < 110);
}
