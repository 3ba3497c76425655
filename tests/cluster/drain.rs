//! A graceful stop: `drain`, and then `shutdown`.

use std::thread;
use std::time::Duration;

use harness::{BOUND, wait_until, within_bound};
use raft_cluster::{Envelope, Event, NoAnswer, Server};

use crate::log::{await_warning, subscribe};
use crate::support::{
    Cluster, DAY, ONE, TWO, await_event, await_stats, receive, shut_down, until_end,
};

#[test]
fn a_draining_server_sends_asks_and_answers_and_its_successor_gets_the_rest() {
    for cluster in Cluster::with_each_transport(2) {
        let [(one, server_one), (two, server_two)] = cluster.start_all();
        let ask = |server: &Server, peer, text: &'static str| {
            let asker = server.asker();
            thread::spawn(move || asker.ask(peer, text, BOUND))
        };
        let early_call = ask(&server_one, TWO, "early");
        wait_until(|| !two.inbox.is_empty());
        server_two.drain(Duration::MAX);
        server_two.drain(Duration::ZERO); // only the first call counts
        let [early] = &Vec::from_iter(until_end(&two.inbox))[..] else { panic!("one question") };

        let late_call = ask(&server_one, TWO, "late");
        await_stats(&server_two, ONE, |peer| peer.received == 2);
        let nested_call = ask(&server_two, ONE, "nested");
        server_one.asker().answer(&receive(&one), "go on").unwrap();
        assert_eq!(nested_call.join().unwrap().unwrap().msg, "go on");
        server_two.asker().answer(early, "from the old process").unwrap();
        two.outbox.send(Envelope::to(ONE, "a result")).unwrap();
        drop(two);
        assert_eq!(shut_down(server_two).losses, []);
        assert_eq!(receive(&one).msg, "a result");
        assert_eq!(early_call.join().unwrap().unwrap().msg, "from the old process");
        await_event(&server_one, |event| matches!(event, Event::Left { finished: false, .. }));

        let (two, server_two) = cluster.start(TWO);
        server_two.asker().answer(&receive(&two), "from the new process").unwrap();
        assert_eq!(late_call.join().unwrap().unwrap().msg, "from the new process");
        await_stats(&server_one, TWO, |peer| peer.queued + peer.in_flight == 0);
        assert_eq!(server_one.stats_of(TWO).unwrap().returned.total(), 0, "a repeat is no loss");
    }
}

#[test]
fn a_large_answer_passes_a_large_message_that_waits_for_the_next_process() {
    const LARGE: usize = 9 << 20;
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    server_two.drain(DAY);
    assert_eq!(until_end(&two.inbox).count(), 0);
    one.outbox.send(Envelope::to(TWO, vec![0; LARGE])).unwrap();
    await_stats(&server_two, ONE, |peer| peer.received == 1);

    let asker = server_two.asker();
    let call = thread::spawn(move || asker.ask(ONE, "all rows", BOUND));
    server_one.asker().answer(&receive(&one), vec![0; LARGE]).unwrap();
    assert_eq!(call.join().unwrap().unwrap().msg.len(), LARGE);
}

#[test]
fn the_statistics_count_the_inbox_of_a_draining_server() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    one.outbox.send(Envelope::to(TWO, "unread")).unwrap();
    await_stats(&server_one, TWO, |peer| peer.acknowledged == 1);
    server_two.drain(DAY);
    wait_until(|| {
        one.outbox.send(Envelope::to(TWO, "more")).unwrap();
        !server_two.stats().inbox_blocked.is_zero()
    });
    assert_eq!(server_two.stats().inbox_messages, two.inbox.len() as u64);
}

#[test]
fn the_timeout_of_a_drain_releases_a_blocked_handler() {
    let (_guard, log) = subscribe();
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, _server_two)] = cluster.start_all_with(|builder| {
        builder.inbox_capacity(0).outbox_capacity(1).window(1_000).linger(Duration::ZERO)
    });
    let asker = server_one.asker();
    let caller = thread::spawn(move || asker.ask(TWO, "anyone?", DAY));
    let sender = thread::spawn(move || while one.outbox.send(Envelope::to(TWO, "more")).is_ok() {});
    await_event(&server_one, |event| matches!(event, Event::Stalled { .. }));

    server_one.drain(Duration::from_millis(10));
    within_bound("the handlers end", move || {
        sender.join().unwrap();
        assert!(matches!(caller.join().unwrap(), Err(NoAnswer::Ended { .. })));
    });
    await_warning(&log, "server 1 shuts down, because its drain has timed out");
    assert_ne!(shut_down(server_one).losses, []);
}

#[test]
fn shutdown_warns_of_unacknowledged_messages_but_not_of_heartbeats() {
    for cluster in Cluster::with_each_transport(3) {
        let (_guard, log) = subscribe();
        let [(one, server_one), (_two, server_two), (three, server_three)] = cluster.start_all();
        shut_down(server_two);
        three.outbox.send(Envelope::to(TWO, "heartbeat").or_return()).unwrap();
        shut_down(server_three);
        for _ in 0..100 {
            one.outbox.send(Envelope::to(TWO, "line")).unwrap();
        }
        shut_down(server_one);

        let warning = await_warning(&log, "messages may be lost");
        assert!(warning.starts_with("server 1 has shut down"), "{warning}");
        assert!(warning.contains("peer 2 has not acknowledged 100 messages"), "{warning}");
    }
}
