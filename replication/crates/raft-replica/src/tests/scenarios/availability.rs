//! How long a cluster stands still when a server or a link fails.

use super::*;
use crate::id::Term;

/// Returns three servers, at any point between two heartbeats.
fn three(seed: u64) -> Scenario {
    let mut cluster = Scenario::with_seed(3, seed);
    cluster.run(millis(seed * 17 % 100));
    cluster
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_killed_leader_is_replaced_within_a_second() {
    for_seeds(12, |seed| {
        let mut cluster = three(seed);
        cluster.kill(ONE);
        cluster.assert_available(&[TWO, THREE], seconds(2), seconds(1));
    });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_silent_leader_is_replaced_within_two_seconds() {
    for_seeds(12, |seed| {
        let mut cluster = three(seed);
        cluster.suspend(ONE, FOREVER);
        cluster.assert_available(&[TWO, THREE], seconds(3), seconds(2));
    });
}

#[test]
fn a_leader_transfers_its_leadership_before_a_shutdown() {
    for_seeds(6, |seed| {
        let mut cluster = three(seed);
        cluster.shutdown(ONE);
        cluster.assert_available(&[TWO, THREE], millis(200), millis(30));
        assert_eq!(cluster.exit(ONE), Some(&Exit::Stopped(Stop::Shutdown)));
    });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_failing_follower_does_not_delay_the_others() {
    for_seeds(9, |seed| {
        let mut cluster = three(seed);
        match seed % 3 {
            0 => cluster.kill(TWO),
            1 => cluster.suspend(TWO, FOREVER),
            _ => cluster.server(TWO).disk_delay = seconds(3),
        }
        cluster.assert_available(&[ONE, THREE], seconds(5), millis(100));
    });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_returning_server_does_not_depose_the_leader() {
    for_seeds(6, |seed| {
        let mut cluster = three(seed);
        cluster.isolate(TWO);
        cluster.run(seconds(10));
        cluster.repair();
        cluster.assert_available(&[ONE], seconds(2), millis(100));
        assert_eq!(cluster.term(ONE), Term(1));
    });
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_link_that_first_returns_in_one_direction_causes_no_pause() {
    for_seeds(6, |seed| {
        let mut cluster = three(seed);
        cluster.separate(&[ONE], &[TWO]);
        cluster.run(seconds(4));
        cluster.join(ONE, TWO);
        cluster.assert_available(&[TWO], seconds(3), millis(150));
    });
}

/// The successor that the leader names may still lack the last entries.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_leader_that_removes_itself_under_load_is_replaced_quickly() {
    for_seeds(20, |seed| {
        let mut cluster = Scenario::with_seed(5, seed);
        let others = [TWO, THREE, FOUR, FIVE];
        cluster.network.delay = millis(5);
        cluster.load(&others, millis(50));
        cluster.reconfigure(TWO, others);
        cluster.assert_available(&others, millis(700), millis(500));
        assert_eq!(cluster.exit(ONE), Some(&REMOVED));
    });
}

#[test]
fn reads_do_not_wait_for_an_entry_that_was_never_committed() {
    let mut cluster = Scenario::new(3);
    cluster.kill_all(&[TWO, THREE]);
    cluster.submit_all(ONE, 100..200);
    cluster.run(seconds(1));
    cluster.restart(&[ONE, TWO]);
    cluster.begin_read(ONE);
    // Server 1 wins with its long log, and only its first heartbeat arrives.
    cluster.until(|it| it.leader() == Some(ONE));
    cluster.cut(ONE, TWO);
    cluster.run(millis(10));
    cluster.isolate(ONE);
    cluster.start(THREE);
    cluster.write(TWO, [1]);
    cluster.repair();
    cluster.assert_reads(ONE, 1..2);
}
