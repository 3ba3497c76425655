//! Wrong clocks, long links and other timeouts.

use std::time::SystemTime;

use super::*;
use crate::id::Term;
use crate::testing::process::Input;
use crate::testing::server::EPOCH;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

const DAY: Duration = Duration::from_secs(86_400);

/// Returns how far the time of a new entry is ahead of the true time, in seconds.
#[track_caller]
fn lead(cluster: &mut Scenario) -> f64 {
    cluster.write(TWO, [0]);
    let time = cluster.read_local(TWO, |recorder| recorder.entries.last().unwrap().time).unwrap();
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    since_epoch.as_secs_f64() - (EPOCH + cluster.now()).as_secs_f64()
}

#[track_caller]
fn assert_ahead(cluster: &mut Scenario, expected: Duration) {
    let error = lead(cluster) - expected.as_secs_f64();
    assert!(error.abs() < 0.2, "the time is off by {error} s");
}

/// A leader's own clock may be ahead of the others by two election timeouts.
#[track_caller]
fn assert_within_tolerance(cluster: &mut Scenario) {
    let lead = lead(cluster);
    assert!((-0.2..=1.0).contains(&lead), "the time is {lead} s ahead");
}

/// Returns a cluster whose clocks are right again, after all of them have carried the log this far
/// ahead.
fn with_lead(lead: Duration) -> Scenario {
    let mut cluster = Scenario::new(3);
    for offset in [EPOCH + lead, EPOCH] {
        for server in cluster.servers.values_mut() {
            server.clock_offset = offset;
        }
        cluster.run(millis(200));
        cluster.write(ONE, [0]);
    }
    cluster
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

/// On a slow link, a packet with commands can arrive seconds after the heartbeats that followed it.
#[test]
fn a_late_packet_does_not_turn_the_time_back() {
    let mut cluster = Scenario::new(3);
    cluster.kill(THREE);
    let late = cluster.capture(TWO, ONE, millis(200));
    cluster.run(seconds(10));

    cluster.submit(ONE, 0);
    let sent_at = EPOCH + cluster.now();
    for packet in late {
        let inputs = &mut cluster.server(ONE).process.as_mut().unwrap().inputs;
        inputs.push(Input::Packet(TWO, packet));
    }
    cluster.run(seconds(1));
    let time = cluster.read_local(ONE, |recorder| recorder.entries[0].time).unwrap();
    assert!(time + millis(200) >= SystemTime::UNIX_EPOCH + sent_at, "{time:?}");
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

#[test]
fn a_jump_of_the_leaders_monotonic_clock_moves_the_time_by_a_second_at_most_and_only_briefly() {
    for jump_of_date in [Duration::ZERO, DAY] {
        let mut cluster = Scenario::new(3);
        cluster.server(ONE).clock_jump = DAY;
        cluster.server(ONE).clock_offset += jump_of_date;
        assert_within_tolerance(&mut cluster);
        assert_eq!(cluster.leader(), Some(ONE));

        cluster.server(ONE).clock_offset = EPOCH;
        cluster.run(seconds(10));
        assert_ahead(&mut cluster, Duration::ZERO);
    }
}

/// The guarantees say: "Clocks never affect which entries are committed", and "a wrong clock on a
/// minority of the voters cannot move that time ahead by more than a second".
#[test]
fn a_leader_whose_clocks_drift_does_not_carry_the_time_away() {
    for percent in [50, 101, 200] {
        let mut cluster = Scenario::new(3);
        cluster.server(ONE).clock_percent = percent;
        for _ in 0..10 {
            cluster.load(&[ONE], millis(500));
            cluster.run(seconds(15));
            assert_within_tolerance(&mut cluster);
        }
        assert_eq!(cluster.leader(), Some(ONE));
    }
}

#[test]
fn an_idle_follower_whose_clocks_ran_away_does_not_move_the_time_when_it_leads() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).clock_jump = DAY;
    cluster.server(THREE).clock_offset += DAY;
    cluster.run(seconds(5));
    assert_eq!(ALL.map(|pid| cluster.warnings(pid)), [[], [], []]);
    assert!(
        cluster.time(THREE).since_epoch() <= EPOCH + cluster.now(),
        "its request ids would fail"
    );
    cluster.elect(THREE);
    assert_within_tolerance(&mut cluster);
}

#[test]
fn jumps_of_one_server_after_the_other_do_not_add_up_to_a_majority() {
    let mut cluster = Scenario::new(3);
    for pid in [TWO, THREE, ONE] {
        cluster.server(pid).clock_jump = DAY;
        cluster.run(seconds(1));
        assert_within_tolerance(&mut cluster);
        cluster.run(seconds(1));
    }
}

#[test]
fn the_time_jumps_with_a_majority() {
    let mut cluster = Scenario::new(3);
    cluster.server(TWO).clock_offset += YEAR;
    cluster.server(THREE).clock_offset += YEAR;
    cluster.run(seconds(1));
    assert_ahead(&mut cluster, YEAR);
}

/// If the time stood still instead, no lease would end before the clocks have caught up.
#[test]
fn a_lead_shrinks_by_a_tenth_of_the_time_that_passes() {
    let ten_seconds: [fn(&mut Scenario); 4] = [
        |cluster| cluster.run(seconds(10)),
        |cluster| _ = cluster.load(&[ONE, TWO], seconds(10)),
        |cluster| {
            cluster.run(seconds(5));
            cluster.kill(ONE);
            cluster.run(seconds(5));
        },
        |cluster| {
            cluster.server(ONE).clock_percent = 200;
            cluster.server(ONE).clock_jump = DAY;
            cluster.load(&[ONE], seconds(10));
        },
    ];
    for pass in ten_seconds {
        let mut cluster = with_lead(YEAR);
        pass(&mut cluster);
        assert_ahead(&mut cluster, YEAR - seconds(1));
    }
}

/// Two servers with wrong clocks must not confirm each other's estimate. Their estimates run at
/// full speed, while the time of the log runs a tenth slower.
#[test]
fn the_estimate_of_a_minority_with_wrong_clocks_stays_behind_the_next_entry() {
    let mut cluster = Scenario::new(5);
    for server in cluster.servers.values_mut() {
        server.clock_offset = EPOCH + DAY;
    }
    cluster.run(millis(200));
    cluster.write(ONE, [0]);
    for pid in [THREE, FOUR, FIVE] {
        cluster.server(pid).clock_offset = EPOCH;
    }
    cluster.run(seconds(60));

    let estimates = [ONE, TWO].map(|pid| cluster.time(pid).since_epoch());
    cluster.write(ONE, [1]);
    let next = cluster.raft(ONE).unwrap().log().last_time().since_epoch();
    for estimate in estimates {
        assert!(estimate.abs_diff(next) < millis(200), "{estimate:?} instead of {next:?}");
    }
}

#[test]
fn a_lead_ends_by_itself_and_its_warning_with_it() {
    let mut cluster = with_lead(seconds(8));
    assert_eq!(cluster.warnings(ONE), [(Kind::TimeAhead, vec![])]);
    cluster.run(seconds(100));
    assert_ahead(&mut cluster, Duration::ZERO);
    assert_eq!(cluster.warnings(ONE), []);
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
