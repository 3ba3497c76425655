//! A leader that hands over chooses a server that can lead, whatever its reason is.

use super::*;

/// Long enough for all servers to send their checksums.
const DETECTION: Duration = Duration::from_secs(6);

/// The command that makes a faulty server return a wrong response.
const WRONG: u64 = 1_000_000;

fn diverging() -> Recorder {
    Recorder { diverges_at: Some(WRONG), ..Recorder::default() }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_stopping_leader_does_not_hand_over_to_a_diverged_server() {
    for_seeds(20, |seed| {
        let mut cluster = Scenario::with_seed(3, seed);
        cluster.deploy(THREE, diverging);
        cluster.write(ONE, [WRONG]);
        cluster.run(2 * DETECTION);
        assert_eq!(cluster.problem_kind(THREE), Some(Kind::Diverged));
        assert_eq!(cluster.leader(), Some(ONE));

        cluster.shutdown(ONE);
        cluster.until(|it| it.leader().is_some_and(|leader| leader != ONE));
        assert_eq!(cluster.leader(), Some(TWO));
    });
}

/// Lets the leader diverge, while the snapshots of server 3 fail and its log reaches `log_bytes`.
/// Server 2 is healthy, but it is the last to acknowledge each entry.
fn assert_healthy_follower_takes_over(seed: u64, log_bytes: usize) {
    let mut cluster = Scenario(Cluster::with_settings(3, seed, small_log(), Recorder::default));
    cluster.run(seconds(1));
    cluster.deploy(ONE, diverging);
    cluster.deploy(THREE, || Recorder { panics_in_snapshot: true, ..Recorder::default() });
    cluster.run(seconds(3));
    cluster.elect(ONE);
    while cluster.log_size(THREE) < log_bytes {
        cluster.write(TWO, [0]);
        cluster.run(millis(10));
    }
    // The next command is in a window of checksums that all processes saw from its start.
    cluster.run(2 * DETECTION);
    cluster.server(TWO).disk_delay = millis(10);
    cluster.write(TWO, [WRONG]);
    cluster.until(|it| it.problem_kind(ONE) == Some(Kind::Diverged));

    cluster.run(seconds(1));
    assert_ne!(cluster.leader(), Some(ONE), "{cluster:#?}");
    assert!(cluster.write(TWO, [0]) < millis(100), "{cluster:#?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_diverged_leader_hands_over_beside_a_follower_with_a_half_full_log() {
    for_seeds(12, |seed| assert_healthy_follower_takes_over(seed, 6_000));
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_diverged_leader_hands_over_beside_a_follower_without_reserve() {
    // With `small_log`, a follower refuses to lead from 13,000 bytes on, and takes entries up to
    // 15,000.
    for_seeds(12, |seed| assert_healthy_follower_takes_over(seed, 13_100));
}

#[test]
fn a_stopping_leader_avoids_a_follower_whose_state_machine_hangs() {
    for (hanging, working) in [(TWO, THREE), (THREE, TWO)] {
        let mut cluster = Scenario::new(3);
        cluster.server(hanging).apply_delay = seconds(1_000);
        cluster.write(ONE, [0]);
        cluster.run(seconds(2));

        cluster.shutdown(ONE);
        cluster.run(millis(100));
        assert_eq!(cluster.leader(), Some(working), "{cluster:#?}");
    }
}

#[track_caller]
fn assert_handovers(cluster: &Scenario, server: Pid, expected: &[&str]) {
    let mut reasons = Vec::new();
    for event in cluster.events(server) {
        if let Event::Handover { reason, .. } = event {
            reasons.push(*reason);
        }
    }
    assert_eq!(reasons, expected);
}

#[test]
fn each_handover_has_an_event_with_its_reason() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.server(ONE).snapshot_delay = seconds(4);
    cluster.load(&[TWO], seconds(2));
    assert_handovers(&cluster, ONE, &["its log is full"]);

    cluster.server(ONE).snapshot_delay = Duration::ZERO;
    cluster.run(seconds(10));
    cluster.elect(ONE);
    cluster.elect(TWO);
    assert_handovers(&cluster, ONE, &["its log is full", "a transfer was requested"]);
}

#[test]
fn a_leader_that_steps_down_by_itself_reports_why() {
    let mut cluster = Scenario::new(3);
    cluster.change(TWO, &[TWO, THREE]);
    assert_handovers(&cluster, ONE, &["it is no longer a voter"]);

    let mut cluster = Scenario::new(3);
    cluster.server(ONE).disk_delay = FOREVER;
    cluster.load(&[TWO], seconds(2));
    let reason = "its disk is too slow, or it has lost contact with the majority";
    assert_handovers(&cluster, ONE, &[reason]);
}

/// Returns a cluster that server 1 leads, and whose servers just restarted with these priorities.
fn with_priorities(priorities: [u8; 3]) -> Scenario {
    let mut cluster = Scenario::new(3);
    for (pid, priority) in ALL.into_iter().zip(priorities) {
        cluster.server(pid).leader_priority = priority;
    }
    cluster.restart(&ALL);
    cluster.run(seconds(2));
    cluster.elect(ONE);
    cluster
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_preferred_leader_takes_over_after_its_restart_once_it_has_been_healthy_for_a_while() {
    let mut cluster = with_priorities([0, 1, 2]);
    cluster.run(seconds(11));
    assert_eq!(cluster.leader(), Some(THREE));

    // After this long, the other servers no longer remember their attempts.
    cluster.run(seconds(601));
    cluster.shutdown(THREE);
    cluster.run(millis(100));
    assert_eq!(cluster.leader(), Some(TWO));
    cluster.start(THREE);
    cluster.run(seconds(9));
    assert_eq!(cluster.leader(), Some(TWO));
    cluster.assert_available(&ALL, seconds(3), millis(150));
    assert_eq!(cluster.leader(), Some(THREE));
}

#[test]
fn a_leader_keeps_leading_beside_a_voter_with_the_same_priority() {
    let mut cluster = with_priorities([1, 1, 0]);
    let term = cluster.term(ONE);
    cluster.run(seconds(60));
    assert_eq!(cluster.term(ONE), term);
}

#[test]
fn a_preferred_leader_that_diverges_hands_over_for_good() {
    let mut cluster = with_priorities([0, 0, 1]);
    cluster.deploy(THREE, diverging);
    cluster.until(|it| it.leader() == Some(THREE));
    cluster.write(ONE, [WRONG]);
    cluster.run(2 * DETECTION);
    let term = cluster.term(ONE);
    cluster.run(seconds(60));
    assert_ne!(cluster.leader(), Some(THREE));
    assert_eq!(cluster.term(ONE), term);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_preferred_leader_that_keeps_crashing_causes_no_loop_of_handovers() {
    let mut cluster = with_priorities([0, 0, 1]);
    let mut takeovers = Vec::new();
    for round in 0..30 {
        if cluster.run_until(seconds(60), |it| it.leader() == Some(THREE)) {
            takeovers.push(round);
        }
        cluster.restart(&[THREE]);
        // A priority does not keep the server from winning an election, which is no handover.
        cluster.suspend(THREE, seconds(3));
        cluster.run(seconds(3));
    }
    // Each of the two other servers tries after 10, 20, 30 and 50 seconds, and would then wait
    // for 90.
    assert!((4..=8).contains(&takeovers.len()), "{takeovers:?}");
}
