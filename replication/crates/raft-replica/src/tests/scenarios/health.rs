//! One cause never takes all servers out, and a server with a cause of its own makes way for the
//! others.

use super::fixture::roles;
use super::*;
use crate::id::Term;
use crate::status::{CheckError, Role};

#[test]
fn slow_commands_leave_all_servers_ready() {
    for (count, delay) in [(200, millis(150)), (8, seconds(3))] {
        let mut cluster = Scenario::new(3);
        for pid in ALL {
            cluster.server(pid).command_delay = delay;
        }
        cluster.submit_all(ONE, 0..count);
        cluster.run(millis(10));
        while cluster.count(ONE) < count as usize {
            for pid in ALL {
                assert_eq!(cluster.ready(pid), Ok(()), "{cluster:#?}");
            }
        }
        assert!(cluster.now() > seconds(20));
        assert_eq!(cluster.term(ONE), Term(1));
    }
}

#[test]
fn slow_servers_become_ready_when_the_fast_one_crashes_or_drains() {
    let crash: fn(&mut Scenario) = |cluster| cluster.kill_all(&[ONE]);
    for take_out in [crash, |cluster| cluster.announce_shutdown(ONE)] {
        let mut cluster = Scenario::new(3);
        for pid in [TWO, THREE] {
            cluster.server(pid).command_delay = millis(300);
        }
        cluster.submit_all(ONE, 0..200);
        cluster.run(seconds(10));
        assert_eq!([TWO, THREE].map(|pid| cluster.unready(pid).kind), [Kind::ApplyLagging; 2]);

        take_out(&mut cluster);
        cluster.run(seconds(4));
        assert_eq!([TWO, THREE].map(|pid| cluster.ready(pid)), [Ok(()), Ok(())], "{cluster:#?}");
    }
}

#[test]
fn an_idle_learner_does_not_make_busy_voters_unready() {
    let mut cluster = Scenario::with_file(&roles(&ALL, &[FOUR]));
    cluster.write(FOUR, [0]);
    cluster.run(seconds(2));
    for pid in ALL {
        cluster.server(pid).blocked_until = cluster.now() + seconds(14);
    }
    cluster.write(FOUR, [1]);
    for pid in [ONE, TWO, THREE, ONE, TWO, THREE] {
        assert_eq!(cluster.ready(pid), Ok(()), "{cluster:#?}");
    }
    assert_eq!(ALL.map(|pid| cluster.count(pid)), [1; 3], "the queries still run");
}

#[test]
fn a_draining_leader_keeps_its_leadership_until_it_shuts_down() {
    let mut cluster = Scenario::new(3);
    cluster.announce_shutdown(ONE);
    cluster.assert_available(&[ONE], seconds(25), millis(100));
    assert_eq!(cluster.term(TWO), Term(1));
    assert_eq!(cluster.unready(ONE).kind, Kind::Stopping);

    cluster.shutdown(ONE);
    cluster.assert_available(&[TWO], seconds(1), millis(100));
    assert_ne!(cluster.leader(), Some(ONE));
}

#[test]
fn a_draining_leader_still_hands_over_for_another_reason() {
    let mut cluster = Scenario::new(3);
    cluster.announce_shutdown(ONE);
    cluster.server(ONE).blocked_until = FOREVER;
    cluster.write(TWO, [0]);
    cluster.until(|it| it.leader().is_some_and(|leader| leader != ONE));
}

#[test]
fn a_command_that_never_returns_is_a_problem_on_all_servers() {
    let mut cluster = Scenario::new(3);
    for pid in ALL {
        cluster.server(pid).command_delay = FOREVER;
    }
    cluster.submit(ONE, 0);
    cluster.run(seconds(16));
    assert_eq!(ALL.map(|pid| cluster.unready(pid).kind), [Kind::ApplyStalled; 3]);
}

#[test]
fn restarted_servers_are_not_ready_before_they_have_replayed_their_logs() {
    let mut cluster = Scenario::new(3);
    cluster.write(ONE, 0..100);
    for pid in ALL {
        cluster.server(pid).command_delay = millis(100);
    }
    cluster.restart(&ALL);
    cluster.run(seconds(3));
    assert_eq!(cluster.ready(TWO), Err(CheckError::Behind));
    cluster.run(seconds(10));
    assert_eq!(cluster.ready(TWO), Ok(()));
}

#[test]
fn a_leader_that_a_query_blocks_hands_over() {
    let mut cluster = Scenario::new(3);
    cluster.server(ONE).blocked_until = FOREVER;
    cluster.write(TWO, [0]);
    cluster.run(seconds(7));
    assert_eq!(cluster.problem_kind(ONE), Some(Kind::ApplyStalled));
    assert!(cluster.leader().is_some_and(|leader| leader != ONE), "{cluster:#?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn slow_queries_that_follow_the_leader_cause_no_loop_of_handovers() {
    for (query_seconds, handovers) in [(3, 0), (15, 6)] {
        let mut cluster = Scenario::new(3);
        for _ in 0..20 {
            let leader = cluster.leader().unwrap();
            cluster.server(leader).blocked_until = cluster.now() + seconds(query_seconds);
            cluster.submit(leader, 0);
            cluster.run(seconds(query_seconds + 1));
        }
        // Each server hands over after 5 s, later after 10 s, and would then wait for 20 s.
        assert!(cluster.term(ONE) <= Term(1 + handovers), "{cluster:#?}");
    }
}

#[test]
fn a_preferred_leader_does_not_lead_while_its_state_machine_lags() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).leader_priority = 1;
    cluster.restart(&[THREE]);
    cluster.until(|it| it.leader() == Some(THREE));
    cluster.server(THREE).command_delay = millis(300);
    let mut leaders = vec![THREE];
    for id in 0..600 {
        cluster.submit(ONE, id);
        cluster.run(millis(100));
        leaders.extend(cluster.leader());
    }
    leaders.dedup();
    assert_eq!(cluster.problem_kind(THREE), Some(Kind::ApplyLagging));
    assert!(matches!(leaders[..], [THREE, ONE | TWO]), "{leaders:?}");

    cluster.server(THREE).command_delay = Duration::ZERO;
    cluster.until(|it| it.leader() == Some(THREE));
}

#[test]
fn a_wiped_server_rejoins_while_snapshots_run_back_to_back() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.write(ONE, 0..200);
    cluster.run(seconds(1));
    for pid in [ONE, TWO] {
        cluster.server(pid).snapshot_delay = seconds(30);
        cluster.request_snapshot(pid);
    }
    cluster.wipe(THREE);
    cluster.start(THREE);
    for _ in 0..10 {
        cluster.run(seconds(1));
        cluster.request_snapshot(ONE);
    }
    assert_eq!(cluster.ready(THREE), Ok(()), "{cluster:#?}");
    assert_eq!(cluster.term(ONE), Term(1));
}

#[test]
fn the_leader_cannot_stop_if_the_others_exchange_only_small_packets() {
    let mut cluster = Scenario::new(3);
    cluster.observer = Some(Box::new(|_, from, packets| {
        packets.retain(|(to, packet)| from == ONE || *to == ONE || packet.encode().len() < 1_400);
    }));
    assert_eq!(cluster.can_stop(ONE), Err(CheckError::OnlyRelay));
    assert_eq!(cluster.can_stop(TWO), Ok(()));
}

#[test]
fn no_server_can_stop_while_another_one_is_about_to() {
    let mut cluster = Scenario::new(3);
    cluster.announce_shutdown(THREE);
    assert_eq!(cluster.can_stop(TWO), Err(CheckError::Unhealthy(vec![THREE])));

    cluster.shutdown(ONE);
    cluster.run(millis(100));
    assert_eq!(cluster.leader(), Some(TWO));
}

#[test]
fn a_membership_change_forbids_a_stop_until_it_is_stuck() {
    let mut cluster = Scenario::new(3);
    // Server 4 never starts.
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FOUR]);
    cluster.run(millis(100));
    assert_eq!(cluster.can_stop(TWO), Err(CheckError::MembershipChange));

    for pid in [TWO, ONE, THREE] {
        cluster.run(seconds(5));
        assert_eq!(cluster.can_stop(pid), Ok(()), "{cluster:#?}");
        cluster.restart(&[pid]);
    }
}

#[test]
fn a_stuck_change_to_two_voters_forbids_a_stop() {
    let mut cluster = Scenario::new(3);
    let end_of_backlog = cluster.now() + seconds(4);
    for pid in ALL {
        cluster.server(pid).blocked_until = end_of_backlog;
    }
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.run(seconds(3));
    assert_eq!(cluster.members(), ALL);
    // The backlog ends during the inquiry, and with it the wait of the change.
    assert_eq!(cluster.can_stop(ONE), Err(CheckError::MembershipChange));
}

#[test]
fn the_learner_of_a_single_voter_cannot_stop_before_its_promotion() {
    let mut cluster = Scenario::new(1);
    cluster.reconfigure(ONE, ALL);
    cluster.add(&[TWO], &ALL);
    cluster.server(TWO).blocked_until = FOREVER;
    cluster.run(seconds(5));
    assert_eq!(cluster.status(TWO).unwrap().role, Role::Learner);
    assert_eq!(cluster.can_stop(TWO), Err(CheckError::MembershipChange));
}

#[test]
fn a_learner_that_is_about_to_stop_is_not_promoted() {
    let mut cluster = Scenario::new(1);
    cluster.reconfigure(ONE, [ONE, TWO]);
    cluster.add(&[TWO], &[ONE, TWO]);
    cluster.announce_shutdown(TWO);
    cluster.run(seconds(5));
    assert_eq!(cluster.status(TWO).unwrap().role, Role::Learner);

    cluster.restart(&[TWO]);
    cluster.wait_for_promotion(TWO);
}
