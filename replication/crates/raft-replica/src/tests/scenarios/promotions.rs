//! A server counts as a voter only after it shows that it can apply the log.

use super::*;

/// The new machines fail after two seconds of `restore`, as if their memory were too small.
#[test]
fn servers_that_cannot_restore_the_state_do_not_replace_working_voters() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.expects_machine_failures = true;
    cluster.write(ONE, 0..200);
    cluster.run(seconds(1));
    let next = [ONE, FOUR, FIVE];
    for pid in [FOUR, FIVE] {
        let server = cluster.install(pid, file(next));
        server.is_join_only = true;
        server.snapshot_delay = seconds(2);
        cluster.deploy(pid, || Recorder { fails_to_restore: true, ..Recorder::default() });
    }
    let call = cluster.reconfigure(ONE, next);
    cluster.run(seconds(10));
    assert!(matches!(cluster.exit(FOUR), Some(Exit::MachineFailed(_))), "{cluster:#?}");
    assert_eq!(cluster.result(call), None);
    cluster.assert_status(ONE, "waits for servers 4 and 5 to catch up");
    cluster.write(TWO, [200]);
}

#[test]
fn a_server_gets_its_vote_only_after_a_slow_restore() {
    let mut cluster = Scenario::with_small_log(1);
    cluster.write(ONE, 0..200);
    cluster.run(seconds(1));
    cluster.add(&[TWO], &[ONE, TWO]);
    cluster.server(TWO).snapshot_delay = seconds(40);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(15));
    assert_eq!(cluster.problem_kind(TWO), Some(Kind::LoadingSnapshot));
    assert_eq!(cluster.raft(ONE).unwrap().log().membership().voters().count(), 1);
    cluster.run(seconds(30));
    cluster.wait_for_promotion(TWO);
}

#[test]
fn a_working_voter_stays_while_the_others_cannot_apply() {
    let mut cluster = Scenario::new(3);
    cluster.server(TWO).apply_delay = FOREVER;
    let call = cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(10));
    cluster.assert_status(ONE, "until the state machine has caught up on server 2");
    cluster.server(TWO).apply_delay = millis(1);
    cluster.restart(&[TWO]);
    assert_eq!(cluster.wait_for_result(call), Some(Ok(())));
}

#[test]
fn slow_state_machines_do_not_block_the_removal_of_a_dead_voter() {
    let mut cluster = Scenario::new(3);
    cluster.server(ONE).apply_delay = FOREVER;
    cluster.server(TWO).apply_delay = FOREVER;
    cluster.kill(THREE);
    cluster.change(ONE, &[ONE, TWO]);
}

/// Two of the three remaining voters are enough for a response.
#[test]
fn the_status_warns_while_rejoining_servers_have_no_vote() {
    let mut cluster = Scenario::new(5);
    for pid in [FOUR, FIVE] {
        cluster.wipe(pid);
        cluster.server(pid).disk_delay = seconds(10);
        cluster.start(pid);
    }
    cluster.run(seconds(5));
    cluster.isolate(THREE);
    cluster.write(ONE, [1]);
    for pid in [ONE, TWO] {
        assert_eq!(cluster.concerned(pid, Kind::MissingVoters), [FOUR, FIVE]);
    }

    cluster.repair();
    for pid in [FOUR, FIVE] {
        cluster.server(pid).disk_delay = DISK_DELAY;
    }
    cluster.until(|it| !it.status(ONE).unwrap().has(Kind::MissingVoters));
}
