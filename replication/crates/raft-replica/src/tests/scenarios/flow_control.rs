//! Servers that apply commands at different speeds.

use super::*;
use crate::id::Term;
use crate::testing::Ticket;

/// Returns a cluster in which one server needs 30 ms for a command, and the others 60 ms.
fn with_fast_server(fast: Pid) -> Scenario {
    let mut cluster = Scenario::new(3);
    for pid in ALL {
        cluster.server(pid).command_delay = millis(if pid == fast { 30 } else { 60 });
    }
    cluster
}

/// Lets clients send one command after the other, each at its server. Returns how many responses
/// they got together.
#[track_caller]
fn import(cluster: &mut Scenario, clients: &[Pid], time: Duration) -> usize {
    let end = cluster.now() + time;
    let mut responses = 0;
    let begin = |cluster: &mut Scenario, server| (cluster.submit(server, 0), cluster.now());
    let mut open: Vec<(Ticket, Duration)> = clients.iter().map(|it| begin(cluster, *it)).collect();
    while cluster.now() < end {
        cluster.run(millis(10));
        for request in &mut open {
            let (ticket, since) = *request;
            assert!(cluster.now() - since < seconds(10), "a command waits: {cluster:#?}");
            if cluster.response(ticket).is_some() {
                responses += 1;
                *request = begin(cluster, ticket.server);
            }
        }
    }
    responses
}

/// Returns a cluster in which both followers have a backlog of half a minute, and work through it.
fn with_lagging_followers() -> Scenario {
    let mut cluster = Scenario::new(3);
    for pid in [TWO, THREE] {
        cluster.server(pid).command_delay = millis(300);
    }
    cluster.write(ONE, 0..100);
    cluster.run(seconds(3));
    cluster
}

/// Checks that the leader takes commands far faster than a lagging follower could apply them.
#[track_caller]
fn assert_not_held(cluster: &mut Scenario) {
    cluster.assert_available(&[ONE], seconds(1), millis(50));
}

/// The guarantees say: "If one voter applies commands faster than the others, the leader slows
/// commands down to the pace of a majority", so that a failover takes only a few seconds longer.
#[test]
fn an_import_through_a_fast_leader_runs_at_the_pace_of_the_majority() {
    let mut cluster = with_fast_server(ONE);
    let responses = import(&mut cluster, &[ONE, ONE, TWO, THREE], seconds(60));
    assert!((950..1_100).contains(&responses), "{responses} instead of one in 60 ms");
    for pid in ALL {
        assert!(cluster.raised(pid, Kind::NoProgress).is_empty());
        assert!(cluster.raised(pid, Kind::ApplyLagging).is_empty());
    }
    assert_eq!(cluster.term(ONE), Term(1));

    cluster.kill(ONE);
    let gap = cluster.write(TWO, [0]);
    assert!(gap < seconds(5), "the failover takes {gap:?}");
}

#[test]
fn an_import_through_a_fast_follower_keeps_the_pace_of_the_majority_too() {
    for duration in [seconds(10), seconds(60)] {
        let mut cluster = with_fast_server(THREE);
        import(&mut cluster, &[THREE, THREE], duration);
        assert!(cluster.raised(ONE, Kind::ApplyLagging).is_empty());
        assert_eq!(cluster.leader(), Some(ONE));

        cluster.kill(THREE);
        let gap = cluster.write(TWO, [0]);
        assert!(gap < seconds(4), "the others need {gap:?} to answer");
    }
}

/// Commands must not wait until the slower majority has caught up with the first one.
#[test]
fn commands_keep_flowing_when_a_slower_majority_begins_to_set_the_pace() {
    let mut cluster = Scenario::new(5);
    cluster.server(TWO).command_delay = millis(100);
    for pid in [THREE, FOUR, FIVE] {
        cluster.server(pid).command_delay = millis(300);
    }
    // The lagging majority first consists of the servers 2, 3 and 4, and a second later of 3, 4
    // and 5.
    cluster.server(FOUR).blocked_until = cluster.now() + seconds(30);
    cluster.server(FIVE).blocked_until = cluster.now() + seconds(31);
    cluster.write(ONE, 0..600);
    cluster.run(seconds(33));

    for id in 600..610 {
        let wait = cluster.write(ONE, [id]);
        assert!(wait < seconds(2), "a command waits for {wait:?}");
    }
}

#[test]
fn a_hold_delays_no_read_and_raises_no_problem_at_the_leader() {
    let mut cluster = with_lagging_followers();
    cluster.write(ONE, 0..20);
    let held = cluster.submit(ONE, 0);
    for _ in 0..10 {
        cluster.run(seconds(1));
        let begun = cluster.now();
        cluster.read(ONE, |_| ()).unwrap();
        assert!(cluster.now() - begun < millis(10));
    }
    assert_eq!(cluster.response(held), None, "the majority must first apply 40 commands");
    cluster.expect_response(held, 0);
    assert!(ALL.iter().all(|pid| cluster.raised(*pid, Kind::NoProgress).is_empty()));
}

#[test]
fn held_commands_keep_the_order_of_their_arrival_whichever_server_sent_them() {
    let mut cluster = with_lagging_followers();
    cluster.write(ONE, 100..105);
    for (id, server) in (105..111).zip([TWO, ONE, THREE, ONE, TWO, ONE]) {
        cluster.submit(server, id);
        cluster.run(millis(50));
    }
    assert_eq!(cluster.count(ONE), 105, "the commands are held");
    cluster.until(|it| it.read_local(ONE, |recorder| recorder.ids.len()) == Some(111));
    cluster.assert_reads(ONE, 0..111);
}

#[test]
fn held_commands_reach_the_next_leader_exactly_once() {
    let mut cluster = with_lagging_followers();
    cluster.write(ONE, 100..120);
    let held = cluster.submit(TWO, 120);
    cluster.run(millis(100));
    assert_eq!(cluster.count(ONE), 120, "the command is held");
    cluster.kill(ONE);
    cluster.expect_response(held, 120);
    cluster.assert_reads(TWO, 0..121);
}

#[test]
fn a_lagging_minority_holds_nothing() {
    let mut cluster = Scenario::new(3);
    cluster.server(THREE).command_delay = millis(300);
    cluster.write(ONE, 0..100);
    cluster.run(seconds(3));
    assert_not_held(&mut cluster);
}

/// The guarantees say: "It never waits for a voter that is down, blocked, restarting or loading a
/// snapshot."
#[test]
fn a_voter_that_is_down_blocked_or_replaying_its_log_never_counts() {
    let faults: [fn(&mut Scenario); 4] = [
        |cluster| cluster.kill(THREE),
        |cluster| cluster.isolate(THREE),
        |cluster| cluster.server(THREE).blocked_until = FOREVER,
        |cluster| cluster.restart(&[THREE]),
    ];
    for fault in faults {
        let mut cluster = with_lagging_followers();
        fault(&mut cluster);
        cluster.run(millis(1_200));
        assert_not_held(&mut cluster);
    }
}

#[test]
fn a_voter_that_loads_a_snapshot_never_counts() {
    let mut cluster = with_lagging_followers();
    cluster.server(THREE).command_delay = Duration::ZERO;
    cluster.run(seconds(1));
    cluster.request_snapshot(THREE);
    cluster.run(seconds(1));
    cluster.server(THREE).snapshot_delay = seconds(20);
    cluster.restart(&[THREE]);
    for _ in 0..4 {
        assert_not_held(&mut cluster);
    }
    assert_eq!(cluster.problem_kind(THREE), Some(Kind::LoadingSnapshot));
}
