//! An import fills the logs of the servers whose snapshots are slow. That is backpressure, and no
//! problem.

use super::*;
use crate::engine::Question;

/// Returns a cluster in which these servers take about 20 s for a snapshot.
fn with_slow_snapshots(servers: u32, slow: &[Pid]) -> Scenario {
    let mut cluster = Scenario::with_small_log(servers);
    for &pid in slow {
        cluster.server(pid).snapshot_delay = seconds(20);
    }
    cluster
}

/// Sends one command after the other, and returns once a command has waited for half a second.
fn import_until_it_waits(cluster: &mut Scenario, server: Pid) {
    for _ in 0..1_000 {
        let ticket = cluster.submit(server, 0);
        if !cluster.run_until(millis(500), |it| it.outcome(ticket).is_some()) {
            return;
        }
        cluster.run(millis(20));
    }
    panic!("no log fills up: {cluster:#?}");
}

#[track_caller]
fn assert_all_ready(cluster: &mut Scenario) {
    for pid in cluster.pids() {
        let inquiry = cluster.begin_inquiry(pid, Question::Ready);
        assert_eq!(cluster.wait_for_answer(pid, inquiry).verdict, Ok(()), "{cluster:#?}");
    }
}

#[test]
fn all_servers_stay_ready_while_the_leader_waits_for_the_snapshots_of_its_followers() {
    // Of five servers, follower 2 has room, and must learn that the other followers have none.
    for (servers, slow) in [(3, &[TWO, THREE][..]), (5, &[THREE, FOUR, FIVE])] {
        let mut cluster = with_slow_snapshots(servers, slow);
        import_until_it_waits(&mut cluster, ONE);
        let committed = cluster.committed(ONE);
        // That is long enough for the full logs to count as low on space.
        cluster.run(seconds(6));
        assert_eq!(cluster.committed(ONE), committed, "{cluster:#?}");
        assert_eq!(cluster.warnings(ONE), [(Kind::SnapshotOverdue, slow.to_vec())]);
        assert_all_ready(&mut cluster);

        cluster.until(|it| it.committed(ONE) > committed);
        cluster.run(seconds(2));
        for pid in cluster.pids() {
            assert_eq!(cluster.raised(pid, Kind::NoProgress).first(), None);
        }
    }
}

#[test]
fn a_follower_stays_ready_while_it_waits_for_the_snapshot_of_the_leader() {
    // One follower is no quorum, so the leader doubles its pause before each handover.
    let mut cluster = with_slow_snapshots(2, &[ONE]);
    for _ in 0..2 {
        import_until_it_waits(&mut cluster, TWO);
        cluster.run(seconds(45));
        cluster.elect(ONE);
    }
    import_until_it_waits(&mut cluster, TWO);
    cluster.run(seconds(2));
    assert_eq!(cluster.leader(), Some(ONE));
    assert_eq!(cluster.warnings(TWO), [(Kind::SnapshotOverdue, vec![ONE])]);
    assert_all_ready(&mut cluster);
}

#[test]
fn a_stall_is_a_problem_again_once_the_server_with_the_full_log_is_gone() {
    let mut cluster = with_slow_snapshots(3, &[THREE]);
    cluster.write(ONE, (0..20).map(|id| Command::sized(id, 600)));
    cluster.run(seconds(1));
    cluster.server(TWO).disk_delay = FOREVER;
    import_until_it_waits(&mut cluster, ONE);
    cluster.run(seconds(2));
    assert_eq!(cluster.problem(ONE), None);
    cluster.kill(THREE);
    cluster.run(seconds(2));
    assert_eq!(cluster.problem_kind(ONE), Some(Kind::NoProgress));
}

#[test]
fn a_leader_with_a_full_log_does_not_pause_longer_each_time_if_a_majority_has_room() {
    let mut cluster = with_slow_snapshots(3, &[ONE]);
    for _ in 0..5 {
        cluster.elect(ONE);
        import_until_it_waits(&mut cluster, TWO);
        assert!(cluster.write(TWO, [0]) < seconds(1), "{cluster:#?}");
        assert_ne!(cluster.leader(), Some(ONE));
        cluster.run(seconds(45));
    }
}
