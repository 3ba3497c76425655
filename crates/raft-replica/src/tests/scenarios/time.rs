//! Wrong clocks, long links and other timeouts.

use std::time::SystemTime;

use super::*;
use crate::id::Term;
use crate::testing::server::EPOCH;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// Checks how far the time of a new entry is ahead of the true time.
#[track_caller]
fn assert_ahead(cluster: &mut Scenario, expected: Duration) {
    cluster.write(TWO, [0]);
    let time = cluster.read_local(TWO, |recorder| recorder.entries.last().unwrap().time).unwrap();
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let error = since_epoch.abs_diff(EPOCH + cluster.now() + expected);
    assert!(error < millis(200), "the time is off by {error:?}");
}

#[test]
fn a_clock_that_was_wrong_has_no_effect_when_its_server_leads() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).clock_offset += YEAR;
    cluster.run(seconds(1));
    cluster.server(THREE).clock_offset = EPOCH;
    cluster.elect(THREE);
    assert_ahead(&mut cluster, Duration::ZERO);
}

#[test]
fn a_wrong_clock_of_the_leader_has_no_effect() {
    for offset in [EPOCH + YEAR, EPOCH - YEAR] {
        let mut cluster = Scenario::starting(3, 1);
        cluster.server(ONE).clock_offset = offset;
        cluster.run(seconds(5));
        assert_ahead(&mut cluster, Duration::ZERO);
    }
}

/// Otherwise no lease would end before the clocks catch up.
#[test]
fn the_time_jumps_with_a_majority_and_keeps_advancing_after_their_correction() {
    let mut cluster = Scenario::new(3);
    for offset in [EPOCH + YEAR, EPOCH] {
        cluster.server(TWO).clock_offset = offset;
        cluster.server(THREE).clock_offset = offset;
        cluster.run(seconds(1));
        assert_ahead(&mut cluster, YEAR);
    }
    cluster.kill(ONE);
    cluster.run(seconds(10));
    assert_ahead(&mut cluster, YEAR);
}

#[test]
fn the_first_command_after_an_outage_has_the_current_time() {
    let mut cluster = Scenario::new(3);
    cluster.kill_all(&[ONE, TWO, THREE]);
    cluster.run(YEAR);
    cluster.restart(&[TWO, THREE]);
    assert_ahead(&mut cluster, Duration::ZERO);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn the_defaults_work_on_long_links() {
    for round_trip in [100, 200, 300, 600].map(millis) {
        for_seeds(3, |seed| {
            let mut cluster = Scenario::starting(3, seed);
            cluster.network.delay = round_trip / 2;
            cluster.write(TWO, [0]);
            let term = cluster.term(TWO);
            for id in 1..10 {
                assert!(cluster.write(TWO, [id]) < 4 * round_trip);
            }
            assert_eq!(cluster.term(TWO), term, "{round_trip:?}");
            cluster.elect(TWO);
            for id in 10..15 {
                cluster.run(seconds(2));
                let leader = cluster.leader().unwrap();
                cluster.kill(leader);
                let gap = cluster.write(if leader == ONE { TWO } else { ONE }, [id]);
                assert!(gap < seconds(10), "{gap:?} at {round_trip:?}");
                cluster.start(leader);
                cluster.assert_reads(leader, 0..id + 1);
            }
        });
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_slow_cluster_changes_its_leader_and_keeps_the_next_one() {
    let changes: [fn(&mut Scenario); 3] = [
        |cluster| cluster.kill(ONE),
        |cluster| cluster.restart(&[ONE, TWO, THREE]),
        |cluster| _ = cluster.transfer_leadership(ONE, TWO),
    ];
    for (sync, round_trip) in [(1_100, 0), (2_000, 0), (0, 600), (1_100, 300), (2_000, 600)] {
        for_seeds(12, |seed| {
            let mut cluster = Scenario::with_seed(3, seed);
            cluster.network.delay = millis(round_trip / 2);
            for server in cluster.servers.values_mut() {
                server.disk_delay = millis(sync);
            }
            cluster.write(ONE, [0]);
            cluster.submit(ONE, 1);
            changes[seed as usize % 3](&mut cluster);
            cluster
                .until(|it| it.rafts().any(|(_, raft)| raft.is_leader() && raft.term() > Term(1)));
            cluster.write(TWO, [2]);
            let term = cluster.term(TWO);
            for id in 3..6 {
                cluster.write(TWO, [id]);
            }
            assert_eq!(cluster.term(TWO), term, "{sync} ms, {round_trip} ms");
        });
    }
}

#[test]
fn all_intervals_follow_a_large_election_timeout() {
    let mut settings = Settings::default();
    settings.raft.election_timeout = seconds(10);
    let mut cluster = Scenario::with(3, settings, Recorder::default);
    let before = cluster.network.messages;
    cluster.run(seconds(20));
    assert!(cluster.network.messages - before < 80);
    cluster.suspend(ONE, seconds(7));
    cluster.write(TWO, [1]);
    cluster.network.delay = seconds(3);
    cluster.wipe(THREE);
    cluster.start(THREE);
    cluster.run(seconds(150));
    cluster.wait_for_promotion(THREE);
    assert_eq!(cluster.term(ONE), Term(1));
    assert_eq!(cluster.problem(ONE), None);
    cluster.kill(ONE);
    cluster.assert_reads(THREE, 1..2);
}
