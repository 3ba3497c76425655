//! A restored server meets another cluster on its listed servers.

use super::*;

/// Returns a working cluster with the commands 0 to 19. Server 3 runs from a backup that contains
/// only half of them.
fn with_stray_restore(seed: u64) -> Scenario {
    let mut cluster = Scenario::with_seed(3, seed);
    let backup = cluster.write_and_back_up();
    cluster.wipe(THREE);
    cluster.restore(THREE, &backup).unwrap();
    cluster.start(THREE);
    cluster.write(ONE, 10..20);
    cluster
}

#[track_caller]
fn assert_stays_alone(cluster: &mut Scenario, stray: Pid) {
    let has_admitted = cluster
        .run_until(seconds(10), |it| it.raft(stray).unwrap().log().membership().members.len() > 1);
    assert!(!has_admitted, "{cluster:#?}");
}

#[test]
fn a_stray_restore_answers_nothing_and_both_sides_name_the_other() {
    let mut cluster = with_stray_restore(1);
    cluster.assert_unavailable(THREE, 20);
    assert_eq!(cluster.problem(THREE), Some((Kind::ForeignCluster, vec![ONE, TWO])));
    cluster.assert_status(THREE, "to keep that cluster, wipe this server");
    for server in [ONE, TWO] {
        assert_eq!(cluster.problem(server), None);
        assert_eq!(cluster.warnings(server), [(Kind::ForeignCluster, vec![THREE])]);
    }
    cluster.wipe(THREE);
    cluster.start(THREE);
    cluster.assert_reads(THREE, 0..20);
}

#[test]
fn an_abandoned_restore_answers_nothing() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.write_and_back_up();
    cluster.rebuild(&file(ALL), ONE, &backup);
    cluster.isolate(ONE);
    cluster.start(ONE);
    cluster.restore(TWO, &backup).unwrap();
    cluster.restart(&[TWO, THREE]);
    cluster.write(TWO, 10..20);
    cluster.repair();
    cluster.assert_unavailable(ONE, 20);
    assert_eq!(cluster.problem(ONE), Some((Kind::ForeignCluster, vec![TWO, THREE])));
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_wiped_server_does_not_join_a_stray_restore() {
    for_seeds(20, |seed| {
        let mut cluster = with_stray_restore(seed);
        cluster.wipe(TWO);
        cluster.start(TWO);
        assert_stays_alone(&mut cluster, THREE);
    });
}

/// The stray server must heed all packets of the real cluster, not only responses.
#[test]
fn a_stray_restore_heeds_the_real_cluster_even_if_its_questions_are_lost() {
    let mut cluster = with_stray_restore(1);
    cluster.observer = Some(Box::new(|_, from, packets| {
        packets.retain(|(_, packet)| from != THREE || packet.to != ONE);
    }));
    cluster.wipe(TWO);
    cluster.start(TWO);
    assert_stays_alone(&mut cluster, THREE);
}

#[test]
fn an_empty_server_that_leaves_a_stray_restore_answers_only_from_its_next_cluster() {
    let mut cluster = Scenario::with_small_log(5);
    let backup = cluster.write_and_back_up();
    cluster.wipe(FOUR);
    cluster.wipe(FIVE);
    // The last snapshot of the real cluster is ahead of the backup, and lacks the last commands.
    for command in 10..70 {
        cluster.write(ONE, [command]);
    }

    // The stray restore admits server 4, but its snapshot never arrives.
    cluster.separate(&ALL, &[FOUR, FIVE]);
    cluster.observer = Some(Box::new(|_, from, packets| {
        packets.retain(|(_, packet)| from != FIVE || !packet.is_bulk());
    }));
    cluster.restore(FIVE, &backup).unwrap();
    cluster.restart(&[FOUR, FIVE]);
    let read = cluster.begin_read(FOUR).unwrap();
    let command = cluster.submit(FOUR, 70);
    cluster.until(|it| it.raft(FOUR).unwrap().leader().is_some());
    cluster.run(seconds(1));
    assert!(cluster.term(FOUR) > cluster.term(ONE), "the term must not keep the server out");

    // On a slow link, the last entries arrive well after the snapshot.
    cluster.network.delay = millis(20);
    cluster.kill(FIVE);
    cluster.repair();
    cluster.until(|it| it.is_read_ready(read));
    let seen = cluster.count(FOUR);
    assert!(seen >= 70, "the read sees only {seen} commands");
    cluster.expect_response(command, 70);
    cluster.assert_reads(ONE, 0..71);
}

#[test]
fn a_stray_restore_waits_for_slow_answers_after_a_restart_and_after_a_partition() {
    let interruptions: [fn(&mut Scenario); 2] =
        [|cluster| cluster.kill(THREE), |cluster| cluster.isolate(THREE)];
    for interrupt in interruptions {
        let mut cluster = with_stray_restore(1);
        interrupt(&mut cluster);
        cluster.wipe(TWO);
        cluster.run(seconds(10));
        cluster.suspend(ONE, millis(1_500));
        cluster.repair();
        cluster.start(TWO);
        cluster.start(THREE);
        assert_stays_alone(&mut cluster, THREE);
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_stray_restore_does_not_admit_a_known_applicant_during_a_partition() {
    for pause in (0..20).map(|step| millis(250 * step)) {
        let mut cluster = with_stray_restore(1);
        cluster.run(seconds(3));
        cluster.wipe(TWO);
        cluster.start(TWO);
        cluster.run(millis(2_500));
        cluster.isolate(THREE);
        cluster.run(pause);
        cluster.repair();
        assert_stays_alone(&mut cluster, THREE);
    }
}

#[test]
fn a_restore_continues_once_the_survivor_is_stopped_wiped_or_unlisted() {
    let fixes: [fn(&mut Scenario); 3] = [
        |cluster| cluster.kill(THREE),
        |cluster| {
            cluster.wipe(THREE);
            cluster.start(THREE);
        },
        |cluster| cluster.change(ONE, &[ONE, TWO]),
    ];
    for fix in fixes {
        let mut cluster = Scenario::new(3);
        let backup = cluster.write_and_back_up();
        cluster.wipe(ONE);
        cluster.wipe(TWO);
        cluster.restore(ONE, &backup).unwrap();
        cluster.restart(&[ONE, TWO]);
        assert_stays_alone(&mut cluster, ONE);
        assert_eq!(cluster.problem(ONE), Some((Kind::ForeignCluster, vec![THREE])));
        fix(&mut cluster);
        cluster.write(TWO, [10]);
    }
}

#[test]
fn a_restore_does_not_wait_if_all_servers_answer() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.write_and_back_up();
    cluster.rebuild(&file(ALL), ONE, &backup);
    cluster.restart(&ALL);
    assert!(cluster.write(ONE, [10]) < cluster.settings.election_timeouts(4));
}

#[test]
fn a_survivor_that_appears_late_keeps_each_leader_from_promoting_a_learner() {
    let mut cluster = Scenario::new(5);
    let backup = cluster.write_and_back_up();
    cluster.kill(FIVE);
    for pid in [ONE, TWO, THREE, FOUR] {
        cluster.wipe(pid);
    }
    cluster.restore(ONE, &backup).unwrap();
    cluster.restart(&[ONE, TWO]);
    cluster.wait_for_promotion(TWO);
    cluster.server(THREE).disk_delay = millis(300);
    cluster.start(THREE);
    cluster.until(|it| it.members().contains(&THREE));
    cluster.start(FIVE);
    for leader in [ONE, TWO] {
        cluster.elect(leader);
        cluster.assert_unavailable(leader, 10);
        for server in ALL {
            assert_eq!(cluster.problem(server), Some((Kind::ForeignCluster, vec![FIVE])));
        }
    }
    cluster.kill(FIVE);
    cluster.write(THREE, [11]);
}

#[test]
fn a_restored_server_that_is_no_longer_listed_still_promotes_its_successor() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..10);
    let backup = cluster.backup(ONE).unwrap();
    cluster.rebuild(&file(ALL), ONE, &backup);
    cluster.server(TWO).snapshot_delay = seconds(10);
    cluster.restart(&[ONE, TWO]);
    cluster.until(|it| it.members() == [ONE, TWO]);
    cluster.reconfigure(ONE, [TWO]);
    cluster.wait_for_promotion(TWO);
    cluster.assert_reads(TWO, 0..10);
}
