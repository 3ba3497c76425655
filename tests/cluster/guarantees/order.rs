//! **Order.** Each peer receives the messages of an outbox in order.

use std::thread;

use raft_cluster::{BusyPoll, Envelope, Event, Mailbox, Pid, Recipient};

use crate::support::{Cluster, ONE, THREE, TWO, finish, receive, shut_down, until_end};

/// Returns the recipient of message `id`. Messages go in rotation to all peers, to the first peer
/// and to the second.
fn recipient(id: i64, peers: &[Pid]) -> Recipient {
    match id % 3 {
        0 => Recipient::Broadcast,
        peer => Recipient::Peer(peers[peer as usize - 1]),
    }
}

#[test]
fn messages_arrive_in_the_order_they_were_sent() {
    const MESSAGES: i64 = 3_000;
    let cluster = Cluster::over_tcp(3);
    let threads = cluster.start_all::<3>().map(|(mailbox, server)| {
        thread::spawn(move || {
            let own = server.pid();
            let peers = server.peers();
            let Mailbox { outbox, inbox, .. } = mailbox;
            let sender = thread::spawn(move || {
                for id in 0..MESSAGES {
                    let mut envelope = Envelope::broadcast(format!("{own} {id}")).with_id(id);
                    envelope.to = recipient(id, &peers);
                    outbox.send(envelope).unwrap();
                }
            });
            let received: Vec<Envelope> = until_end(&inbox).collect();
            sender.join().unwrap();
            finish(server);
            (own, received)
        })
    });
    for (own, received) in threads.map(|thread| thread.join().unwrap()) {
        for from in [ONE, TWO, THREE].into_iter().filter(|pid| *pid != own) {
            let peers: Vec<_> = [ONE, TWO, THREE].into_iter().filter(|pid| *pid != from).collect();
            let is_for_own =
                |id: &i64| [Recipient::Broadcast, own.into()].contains(&recipient(*id, &peers));
            let ids = received.iter().filter(|it| it.from == from).map(|it| it.msg_id);
            assert!(ids.eq((0..MESSAGES).filter(is_for_own)), "from {from} to {own}");
        }
        let is_whole = |it: &Envelope| it.msg == format!("{} {}", it.from, it.msg_id);
        assert!(received.iter().all(is_whole));
    }
}

#[test]
fn messages_arrive_with_every_idle_strategy() {
    for busy_poll in [BusyPoll::Adaptive, BusyPoll::Never] {
        for cluster in [Cluster::new(2), Cluster::new(2).with_keys()] {
            let [(one, _server_one), (two, _server_two)] =
                cluster.start_all_with(|builder| builder.busy_poll(busy_poll));
            for id in 0..10 {
                one.outbox.send(Envelope::to(TWO, "ping").with_id(id)).unwrap();
                two.outbox.send(receive(&two).reply("pong")).unwrap();
                assert_eq!(receive(&one).msg_id, id);
            }
        }
    }
}

#[test]
fn the_events_of_a_process_name_it_and_precede_its_first_message() {
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    let mut expected = Vec::new();
    let mut seen = Vec::new();
    let mut previous = None;
    for _ in 0..5 {
        let (two, server_two) = cluster.start(TWO);
        let incarnation = server_two.incarnation();
        if let Some(previous) = previous.replace(incarnation) {
            expected.push(("left", previous));
            expected.push(("restarted", previous));
        }
        expected.push(("up", incarnation));

        two.outbox.send(Envelope::to(ONE, "here I am")).unwrap();
        assert_eq!(receive(&one).incarnation, incarnation);
        // This does not wait: the events must already be there.
        for event in server_one.events().try_iter() {
            seen.push(match event {
                Event::Up { peer: TWO, incarnation, .. } => ("up", incarnation),
                Event::Left { peer: TWO, incarnation, .. } => ("left", incarnation),
                Event::Restarted { peer: TWO, incarnation, .. } => ("restarted", incarnation),
                other => panic!("{other}"),
            });
        }
        assert_eq!(seen, expected);
        shut_down(server_two);
    }
}
