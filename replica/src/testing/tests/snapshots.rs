//! Snapshots under bad conditions: a slow state machine, a full disk, several at once.

use std::time::Duration;

use super::scenarios::{FOUR, ONE, THREE, TWO, isolate, journal, seconds, write};
use crate::engine::Settings;
use crate::testing::cluster::Cluster;
use crate::testing::explore::small_log;
use crate::testing::tests::journal::Journal;

pub(super) fn cluster(servers: u32) -> Cluster<Journal> {
    Cluster::with_settings(servers, 1, small_log(), Journal::default)
}

/// Proposes many commands at server 1, so that it takes snapshots. Returns the next id.
fn write_for(cluster: &mut Cluster<Journal>, time: Duration, mut id: u64) -> u64 {
    let end = cluster.now() + time;
    while cluster.now() < end {
        write(cluster, ONE, id..id + 20);
        id += 20;
        cluster.run(Duration::from_millis(20));
    }
    id
}

#[test]
pub(crate) fn a_response_arrives_with_a_snapshot() {
    let mut cluster = cluster(3);
    write(&mut cluster, THREE, 1..3);
    let ticket = cluster.propose(THREE, 3_u64.to_le_bytes().to_vec());
    // The leader has the command, and server 3 does not know it.
    cluster.run(Duration::from_micros(310));
    isolate(&mut cluster, THREE);
    let next = write_for(&mut cluster, seconds(1), 4);
    assert!(cluster.response(ticket).is_none());
    cluster.repair();
    assert!(cluster.wait(ticket).is_some(), "{cluster:?}");
    write(&mut cluster, THREE, next..next + 1);
    assert_eq!(journal(&cluster, THREE), (1..=next).collect::<Vec<_>>());
}

#[test]
pub(crate) fn a_snapshot_is_restored_before_the_next_one_arrives() {
    let mut cluster = cluster(3);
    isolate(&mut cluster, THREE);
    cluster.run(seconds(1));
    cluster.repair();
    write(&mut cluster, THREE, 1..2);
    isolate(&mut cluster, THREE);
    let next = write_for(&mut cluster, seconds(1), 2);
    cluster.server(THREE).apply_delay = seconds(2);
    cluster.repair();
    // Meanwhile the log of the leader has moved on again.
    let next = write_for(&mut cluster, seconds(5), next);
    cluster.server(THREE).apply_delay = Duration::ZERO;
    cluster.run(seconds(10));
    assert!(cluster.running().any(|pid| pid == THREE), "server 3 has stopped");
    assert_eq!(journal(&cluster, THREE), (1..next).collect::<Vec<_>>());
}

#[test]
pub(crate) fn a_late_snapshot_does_not_hide_a_newer_one() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..50);
    cluster.run(seconds(1));
    // Server 3 begins a snapshot of its own, and its state machine is slow.
    cluster.server(THREE).apply_delay = Duration::from_millis(400);
    write(&mut cluster, ONE, 50..60);
    cluster.run(Duration::from_millis(1));
    isolate(&mut cluster, THREE);
    write(&mut cluster, ONE, 60..200);
    // Before that ends, it gets one from the leader.
    cluster.repair();
    cluster.run(seconds(8));
    assert_eq!(journal(&cluster, THREE), (1..200).collect::<Vec<_>>());
    assert!(cluster.status(THREE).unwrap().snapshot > 100);
    cluster.server(THREE).apply_delay = Duration::ZERO;
    cluster.transfer_leadership(ONE, Some(THREE));
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(THREE));
    cluster.add_server(FOUR, &[ONE, TWO, THREE, FOUR]);
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
    cluster.run(seconds(5));
    assert_eq!(journal(&cluster, FOUR), (1..200).collect::<Vec<_>>(), "{cluster:?}");
}

#[test]
pub(crate) fn a_snapshot_makes_room_on_a_full_disk() {
    let mut settings: Settings = small_log();
    settings.log.snapshot_after = 8_000;
    let mut cluster = Cluster::with_settings(1, 1, settings, Journal::default);
    write(&mut cluster, ONE, 1..2);
    cluster.disk(ONE).limit_space(Some(40_000));
    // The log fills the disk before the state machine begins the snapshot.
    cluster.server(ONE).apply_delay = Duration::from_millis(5);
    for id in 2_u64..300 {
        cluster.propose(ONE, id.to_le_bytes().to_vec());
        cluster.run(Duration::from_millis(2));
    }
    let last = cluster.propose(ONE, 300_u64.to_le_bytes().to_vec());
    cluster.run(seconds(3));
    assert!(cluster.response(last).is_some(), "{cluster:?}");
}

#[test]
pub(crate) fn the_log_is_bounded_without_a_majority() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.kill(TWO);
    cluster.kill(THREE);
    for id in 2_u64..800 {
        cluster.propose(ONE, id.to_le_bytes().to_vec());
        cluster.run(Duration::from_millis(1));
    }
    let size = cluster.log_size(ONE);
    assert!((5_000..20_000).contains(&size), "{size} bytes");
}
