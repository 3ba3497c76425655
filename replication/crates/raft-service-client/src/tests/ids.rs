//! Ids carry the cluster's time.

use super::world::Behaviour::*;
use super::world::{HOUR, SECOND, TIMEOUT, World};
use crate::{Error, ProposeError, RequestId};

#[test]
fn the_local_clock_may_be_wrong_and_may_jump() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    let correct = world.state().client_start;
    for wrong in [correct + 5 * HOUR, correct - 5 * HOUR] {
        world.state().client_start = wrong;
        client.propose::<u64>(&()).unwrap();
        client.propose::<u64>(&()).unwrap();
    }
    assert_eq!(world.state().attempts.len(), 4);
    assert_eq!(world.state().counter, 4);
}

#[test]
fn the_client_asks_for_the_time_every_ten_seconds_and_counts_on_in_between() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    for _ in 0..30 {
        let id = client.new_id().unwrap();
        let mut state = world.state();
        assert_eq!(id.time(), state.cluster_start + state.now);
        state.advance(SECOND);
    }
    assert_eq!(world.state().id_requests, 3);
}

#[test]
fn a_busy_client_takes_the_time_from_its_responses() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    for _ in 0..30 {
        client.propose::<u64>(&()).unwrap();
        world.state().advance(SECOND);
    }
    assert_eq!(world.state().id_requests, 1);
}

#[test]
fn a_slow_download_does_not_make_the_next_id_old() {
    let world = World::new(&[SlowDownload(8 * SECOND)]);
    let client = world.client(TIMEOUT);
    client.propose::<u64>(&()).unwrap();
    let id = client.new_id().unwrap();
    let state = world.state();
    assert_eq!(id.time(), state.cluster_start + state.now);
}

#[test]
fn ids_are_current_after_the_machine_was_suspended() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    client.propose::<u64>(&()).unwrap();
    world.state().client_start += 5 * HOUR;
    world.state().cluster_start += 5 * HOUR;
    assert_eq!(client.propose::<u64>(&()).unwrap(), 2);
}

#[test]
fn an_id_that_is_ahead_of_the_cluster_is_repeated_until_its_time_has_come() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    client.new_id().unwrap();
    world.state().cluster_start -= 5 * SECOND;
    assert_eq!(client.propose::<u64>(&()).unwrap(), 1);

    world.state().attempts.clear();
    assert_eq!(client.propose::<u64>(&()).unwrap(), 2);
    assert_eq!(world.state().attempts.len(), 1);
}

#[test]
fn an_expired_id_is_unknown_and_the_next_id_is_current() {
    let world = World::new(&[Works]);
    let client = world.client(TIMEOUT);
    client.new_id().unwrap();
    world.state().cluster_start += 5 * HOUR;
    let result = client.propose::<u64>(&());
    assert!(matches!(result, Err(ProposeError::Unknown { source: Error::Service(_), .. })));
    assert_eq!(client.propose::<u64>(&()).unwrap(), 1);
}

#[test]
fn other_versions_of_uuids_are_refused() {
    let version_4 = "019b7851-5a00-4cc3-98c4-dc0c0c07398f";
    version_4.parse::<RequestId>().unwrap_err();
    serde_json::from_value::<RequestId>(version_4.into()).unwrap_err();
}
