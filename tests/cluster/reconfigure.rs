//! Changing the list of servers while they run.

use std::assert_matches;
use std::thread;

use harness::BOUND;
use raft_cluster::{Config, Envelope, Event, Loss, NoAnswer, ReconfigureError, ReturnReason};

use crate::support::{
    Cluster, ONE, THREE, TWO, await_event, await_returned, builder, finish, receive, shut_down,
    shut_down_allowing, start, until_end,
};

#[test]
fn an_added_server_receives_messages_sent_before_it_starts() {
    let cluster = Cluster::over_tcp(3);
    let two_servers = cluster.only(&[ONE, TWO]);
    let (one, server_one) = start(builder(&two_servers, ONE));
    let (two, server_two) = start(builder(&two_servers, TWO));
    for server in [&server_one, &server_two] {
        let changes = server.reconfigure(&cluster.config).unwrap();
        assert_eq!(changes.added, vec![THREE]);
        assert_eq!(changes.removed, vec![]);
        assert_eq!(changes.changed, vec![]);
    }
    assert_eq!(server_one.peers(), [TWO, THREE]);
    one.outbox.send(Envelope::broadcast("welcome").with_id(1)).unwrap();
    assert_eq!(receive(&two).msg_id, 1);
    let (three, server_three) = cluster.start(THREE);
    assert_eq!(receive(&three).msg_id, 1);
    three.outbox.send(Envelope::broadcast("thank you").with_id(2)).unwrap();
    assert_eq!([&one, &two].map(|mailbox| receive(mailbox).msg_id), [2, 2]);
    drop(one);
    drop(two);
    drop(three);
    for server in [server_one, server_two, server_three] {
        finish(server);
    }
}

#[test]
fn messages_to_a_removed_server_are_returned() {
    let cluster = Cluster::new(3);
    let (one, server_one) = cluster.start(ONE);
    let to_three = server_one.outbox_to(THREE).unwrap();
    one.outbox.send(Envelope::to(THREE, "before").with_id(1)).unwrap();
    assert_eq!(server_one.reconfigure(&cluster.only(&[ONE, TWO])).unwrap().removed, [THREE]);
    assert_eq!(await_returned(&server_one), (THREE, 1, ReturnReason::Removed));
    one.outbox.send(Envelope::to(THREE, "after").with_id(2)).unwrap();
    assert_eq!(await_returned(&server_one), (THREE, 2, ReturnReason::Removed));
    to_three.send(Envelope::to(THREE, "another way").with_id(3)).unwrap();
    assert_eq!(await_returned(&server_one), (THREE, 3, ReturnReason::Removed));
    assert!(server_one.outbox_to(THREE).is_none());
    assert!(server_one.stats_of(THREE).is_none());
}

#[test]
fn a_removal_causes_no_event_about_the_state_of_the_peer() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (_two, server_two)] = cluster.start_all();
    server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
    await_event(&server_two, |event| matches!(event, Event::Left { .. }));
    shut_down(server_two);

    let events = server_one.events().clone();
    shut_down(server_one);
    for event in until_end(&events) {
        assert!(!matches!(event, Event::Down { .. } | Event::Left { .. }), "{event}");
    }
}

#[test]
fn adding_a_removed_peer_again_reports_no_restart() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    let alone = cluster.only(&[ONE]);
    for id in 0..10 {
        two.outbox.send(Envelope::to(ONE, "once").with_id(id)).unwrap();
        assert_eq!(receive(&one).msg_id, id);
        server_one.reconfigure(&alone).unwrap();
        await_event(&server_two, |event| matches!(event, Event::Left { peer: ONE, .. }));
        server_one.reconfigure(&cluster.config).unwrap();
        await_event(&server_two, |event| matches!(event, Event::Up { peer: ONE, .. }));
    }
    drop(one.outbox);
    drop(two.outbox);
    assert_eq!(until_end(&one.inbox).count(), 0);
    assert!(
        !until_end(server_one.events())
            .any(|event| matches!(event, Event::Restarted { peer: TWO, .. }))
    );
    finish(server_one);
    // A removal does not wait for acknowledgements, so a message may have arrived and also returned.
    shut_down_allowing(server_two, |loss| matches!(loss, Loss::Returned { .. }));
}

#[test]
fn a_moved_server_is_found_at_its_new_url() {
    let cluster = Cluster::over_tcp(2);
    let elsewhere = Cluster::new(2);
    let moved = cluster.moved(TWO, elsewhere.url(TWO));
    let (one, server_one) = cluster.start(ONE);
    one.outbox.send(Envelope::to(TWO, "where are you?")).unwrap();
    let (two, _server_two) = start(builder(&moved, TWO));
    assert_eq!(server_one.reconfigure(&moved).unwrap().changed, [TWO]);
    assert_eq!(receive(&two).msg, "where are you?");
    assert!(server_one.reconfigure(&moved).unwrap().is_empty());
}

#[test]
fn a_question_to_a_removed_server_fails() {
    let cluster = Cluster::new(2);
    let [(_one, server_one), (two, _server_two)] = cluster.start_all();
    let asker = server_one.asker();
    let question = thread::spawn(move || asker.ask(TWO, "who leads?", BOUND));
    assert!(receive(&two).is_question());
    server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
    assert_matches!(question.join().unwrap(), Err(NoAnswer::PeerGone { .. }));
}

#[test]
fn an_invalid_change_is_rejected_and_changes_nothing() {
    const LOSSLESS_RESTART: &str = "stop the traffic and wait until it has arrived, stop all servers, and only then start them";
    let cluster = Cluster::new(2);
    let (_one, server) = cluster.start(ONE);
    let refused = |config: &Config| server.reconfigure(config).unwrap_err();
    let unlisted = refused(&cluster.only(&[TWO]));
    assert_matches!(unlisted, ReconfigureError::NotListed { pid: ONE, .. });
    let moved = refused(&cluster.moved(ONE, "127.0.0.1:9"));
    assert_matches!(moved, ReconfigureError::OtherUrl { pid: ONE, .. });
    assert!(moved.to_string().contains("stop it first"), "{moved}");
    let renamed = Config::builder().cluster("orders").server(ONE, cluster.url(ONE));
    let renamed = refused(&renamed.build().unwrap());
    assert!(renamed.to_string().contains("orders"), "{renamed}");
    assert!(renamed.to_string().contains(LOSSLESS_RESTART), "{renamed}");
    let cluster = cluster.with_keys();
    let keyed = refused(&cluster.config);
    let is_refused = matches!(keyed, ReconfigureError::OtherSecurity { has_keys: false, .. });
    assert!(is_refused, "{keyed}");
    assert!(keyed.to_string().contains(LOSSLESS_RESTART), "{keyed}");
    assert_eq!(server.peers(), [TWO]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_removed_pid_keeps_only_the_memory_that_the_book_states() {
    use raft_cluster::Pid;
    use raft_cluster::testing::Network;

    const PIDS: u32 = 2_000;
    // This measures the whole process, so the test needs its own.
    harness::with_system_faults(&[], || {
        let with_peer = |pid| {
            let config = Config::builder().server(ONE, "10.0.0.1:4001");
            config.server(Pid::new(pid), "10.0.0.2:4001").build().unwrap()
        };
        let network = Network::new(1);
        let (_mailbox, server) = network.start(&with_peer(0), ONE).unwrap();
        let used_kib = || harness::status_field(std::process::id(), "RssAnon").unwrap();
        let before = used_kib();
        for pid in 2..2 + PIDS {
            server.reconfigure(&with_peer(pid)).unwrap();
        }
        let each = (used_kib() - before) / PIDS as usize;
        assert!(each < 9, "each removed pid keeps {each} KiB");
    });
}
