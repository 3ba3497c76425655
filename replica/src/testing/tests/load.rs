//! Large states, slow servers, and more commands than a cluster can handle.

use std::time::Duration;

use super::availability::longest_gap;
use super::scenarios::{ONE, THREE, TWO, isolate, journal, problem, seconds, write};
use super::snapshots::cluster;
use crate::engine::Settings;
use crate::status::Problem;
use crate::testing::cluster::Cluster;
use crate::testing::explore::small_log;
use crate::testing::tests::journal::Journal;

/// The transfer takes longer than the time between two snapshots, and the follower is killed in its middle.
#[test]
pub(crate) fn a_large_state_is_sent_once_and_disturbs_nobody() {
    const STATE: usize = 400_000;
    for absence in [40, 43, 46] {
        let mut cluster = Cluster::with_settings(3, 1, small_log(), || Journal(vec![0; STATE / 8]));
        write(&mut cluster, THREE, 1..100);
        cluster.kill(THREE);
        cluster.network.rate = Some(100_000);
        cluster.server(ONE).snapshot_delay = seconds(4);
        let load = |cluster: &mut Cluster<Journal>, time| {
            let gap = longest_gap(cluster, &[ONE], seconds(time));
            assert!(gap < Duration::from_millis(100), "{gap:?}");
        };
        load(&mut cluster, absence);
        cluster.start(THREE);
        while cluster.network.snapshot_bytes < STATE / 2 {
            assert!(cluster.now() < seconds(120), "no snapshot is sent");
            load(&mut cluster, 1);
        }
        cluster.kill(THREE);
        load(&mut cluster, 3);
        cluster.start(THREE);
        load(&mut cluster, 1);
        cluster.server(THREE).snapshot_delay = seconds(20);
        load(&mut cluster, 10);
        assert_eq!(problem(&cluster, THREE), Some(Problem::Restoring));
        cluster.server(THREE).snapshot_delay = seconds(4);
        load(&mut cluster, 30);
        let sent = cluster.network.snapshot_bytes;
        assert!(sent < STATE * 13 / 10, "{sent} bytes were sent");
        assert!(journal(&cluster, THREE).len() + 50 > journal(&cluster, ONE).len());
        assert_eq!(cluster.status(ONE).unwrap().term, 1);
    }
}

#[test]
pub(crate) fn a_leader_whose_state_machine_hangs_hands_over() {
    let mut cluster = cluster(5);
    write(&mut cluster, THREE, 1..2);
    for server in [ONE, TWO] {
        cluster.server(server).apply_delay = seconds(3_600);
    }
    write(&mut cluster, THREE, 2..3);
    cluster.run(seconds(2));
    assert_eq!(problem(&cluster, ONE), Some(Problem::StateMachineStalled));
    let gap = longest_gap(&mut cluster, &[THREE], seconds(8));
    assert!(gap < seconds(4), "{gap:?}");
    assert!(cluster.log_size(ONE) < 20_000);
}

#[test]
fn a_follower_catches_up_as_fast_as_the_network_allows() {
    let entries_after_a_second = |settings| {
        let mut cluster = Cluster::with_settings(3, 1, settings, Journal::default);
        write(&mut cluster, THREE, 1..2);
        cluster.kill(THREE);
        (1..1_000).for_each(|_| _ = cluster.propose(ONE, vec![0; 16_000]));
        cluster.run(seconds(1));
        cluster.network.rate = Some(22_000_000);
        cluster.start(THREE);
        cluster.run(seconds(1));
        journal(&cluster, THREE).len()
    };
    let mut settings = Settings::default();
    assert_eq!(entries_after_a_second(settings.clone()), 1_000);
    settings.consensus.in_flight_bytes *= 4;
    assert!(entries_after_a_second(settings) < 1_000, "the transport returns what does not fit");
}

#[test]
fn slow_snapshots_on_all_servers_cause_no_election() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    for server in cluster.pids() {
        cluster.server(server).snapshot_delay = seconds(20);
    }
    longest_gap(&mut cluster, &[ONE], seconds(8));
    assert_eq!(problem(&cluster, ONE), Some(Problem::SnapshotOverdue));
    assert_eq!(cluster.status(ONE).unwrap().term, 1);
    assert!(cluster.running().all(|server| cluster.log_size(server) < 20_000));
}

#[test]
fn a_server_with_300_000_diverged_entries_recovers_in_seconds() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    isolate(&mut cluster, ONE);
    // Only empty commands fit into the window in such numbers. `Journal` would panic if it got one.
    (0..300_000).for_each(|_| _ = cluster.propose(ONE, ""));
    cluster.run(seconds(3));
    assert!(cluster.log_size(ONE) > 300_000 * 64);
    assert_eq!(problem(&cluster, ONE), Some(Problem::Unreachable(vec![TWO, THREE])));
    cluster.kill(ONE);
    write(&mut cluster, TWO, 2..300_002);
    cluster.repair();
    (cluster.network.rate, cluster.network.delay) = (Some(100 << 20), Duration::from_millis(5));
    cluster.start(ONE);
    cluster.run(seconds(2));
    assert!(journal(&cluster, ONE).into_iter().eq(1..300_002));
}
