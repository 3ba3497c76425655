//! The network of the feature `testing`: each fault does what its documentation says.

use std::assert_matches;
use std::time::Duration;

use raft_cluster::{Envelope, Event, Mailbox, Pid};

use crate::support::{
    Cluster, DAY, ONE, TWO, await_connection, await_event, await_stats, finish, receive, start,
    until_end,
};

fn send(mailbox: &Mailbox, to: Pid, msg: &'static str) {
    mailbox.outbox.send(Envelope::to(to, msg)).unwrap();
}

#[test]
#[ignore = "takes seconds of CPU time; `.ci/run` runs it"]
fn a_hundred_servers_greet_each_other() {
    let cluster = Cluster::simulated(100);
    // The short heartbeat of the other tests would cause 99,000 frames per second.
    let heartbeat = Duration::from_secs(1);
    let start = |pid: &Pid| {
        start(cluster.builder(*pid).heartbeat(heartbeat).outbox_capacity(64).inbox_capacity(256))
    };
    let servers: Vec<_> = cluster.config.pids().iter().map(start).collect();
    for (mailbox, _) in &servers {
        mailbox.outbox.send(Envelope::broadcast("hello")).unwrap();
    }
    for (mailbox, server) in &servers {
        let mut greeted: Vec<_> = (1..100).map(|_| receive(mailbox).from).collect();
        greeted.sort();
        let mut peers = server.peers();
        peers.sort();
        assert_eq!(greeted, peers);
    }
}

#[test]
fn a_long_cut_takes_both_peers_down_until_it_is_healed() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.peer_timeout(Duration::from_millis(300)));
    cluster.network().cut(ONE, TWO);
    send(&one, TWO, "held");
    await_event(&server_one, |event| matches!(event, Event::Down { peer: TWO, .. }));
    await_event(&server_two, |event| matches!(event, Event::Down { peer: ONE, .. }));
    cluster.network().heal();
    await_event(&server_one, |event| matches!(event, Event::Up { peer: TWO, .. }));
    await_event(&server_two, |event| matches!(event, Event::Up { peer: ONE, .. }));
    assert_eq!(receive(&two).msg, "held");
}

#[test]
fn a_one_way_cut_leaves_the_other_direction_open() {
    let cluster = Cluster::simulated(2);
    let [(one, _server_one), (two, _server_two)] = cluster.start_all();
    cluster.network().cut_one_way(ONE, TWO);
    send(&one, TWO, "held");
    send(&two, ONE, "still heard");
    assert_eq!(receive(&one).msg, "still heard");
    // The open direction can also connect again.
    cluster.network().reset(ONE, TWO);
    send(&two, ONE, "heard again");
    assert_eq!(receive(&one).msg, "heard again");
    assert!(two.inbox.is_empty());
    cluster.network().heal();
    assert_eq!(receive(&two).msg, "held");
}

#[test]
fn frames_lost_by_a_reset_are_resent() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    // Without the reset, the message would take a day.
    cluster.network().delay(ONE, TWO, DAY..DAY);
    send(&one, TWO, "lost at first");
    await_stats(&server_one, TWO, |peer| peer.in_flight == 1);
    cluster.network().delay(ONE, TWO, Duration::ZERO..Duration::ZERO);
    cluster.network().reset(ONE, TWO);
    assert_eq!(receive(&two).msg, "lost at first");
    drop(one);
    drop(two);
    assert!(finish(server_one).stats.peer(TWO).unwrap().resent > 0);
    finish(server_two);
}

#[test]
fn lost_frames_are_resent() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    cluster.network().lose(ONE, TWO, 0.3);
    for id in 0..20 {
        one.outbox.send(Envelope::to(TWO, "x").with_id(id)).unwrap();
        assert_eq!(receive(&two).msg_id, id);
    }
    cluster.network().heal();
    drop(one);
    drop(two);
    // With this seed, the network loses some of the twenty messages.
    assert!(finish(server_one).stats.peer(TWO).unwrap().resent > 0);
    finish(server_two);
}

#[test]
fn an_aborted_server_is_down_and_its_successor_is_a_new_process() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    await_connection(&server_one, (&one, &two));
    let aborted = server_two.incarnation();
    server_two.abort();
    assert!(two.outbox.send(Envelope::to(ONE, "too late")).is_err());
    assert_eq!(until_end(&two.inbox).count(), 0);
    let event =
        await_event(&server_one, |event| matches!(event, Event::Down { .. } | Event::Left { .. }));
    assert_matches!(event, Event::Down { incarnation, .. } if incarnation == aborted);

    let (two, server_two) = cluster.start(TWO);
    assert_ne!(server_two.incarnation(), aborted);
    await_event(&server_one, |event| matches!(event, Event::Restarted { peer: TWO, .. }));
    send(&two, ONE, "here again");
    assert_eq!(receive(&one).incarnation, server_two.incarnation());
}
