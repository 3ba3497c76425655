//! How a server ends: by `finish`, after its last outbox is dropped, by a drop or a shutdown, or
//! with a panic. The simulation checks how long each of them waits.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use harness::{poll, wait_until};
use raft_cluster::crossbeam_channel::TryRecvError;
use raft_cluster::{
    Bytes, EndCause, Envelope, Event, Loss, Mailbox, Pid, ReconfigureError, Server, StartError,
};

use crate::support::{
    Cluster, DAY, ONE, THREE, TWO, await_connection, await_event, await_stats, fail_to_finish,
    finish, receive, shut_down, shut_down_allowing, start, until_end,
};

const SHORT: Duration = Duration::from_millis(10);

fn send_numbered(mailbox: &Mailbox, to: Pid, count: i64) {
    for id in 0..count {
        mailbox.outbox.send(Envelope::to(to, "job").with_id(id)).unwrap();
    }
}

/// Waits for the goodbye of a peer. Returns whether it says that the peer has finished.
fn has_finished(server: &Server) -> bool {
    let left = await_event(server, |event| matches!(event, Event::Left { .. }));
    matches!(left, Event::Left { finished: true, .. })
}

/// The sender is stalled only after its linger time is over.
#[test]
fn finish_waits_for_a_slow_reader_and_names_it() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(4).linger(SHORT));
    let _forgotten = server_one.asker();
    send_numbered(&one, TWO, 1_000);
    let events = server_one.events().clone();
    let sender = thread::spawn(move || finish(server_one));
    until_end(&events).find(|event| matches!(event, Event::Stalled { peer: TWO, .. })).unwrap();

    drop(two.outbox);
    assert!(until_end(&two.inbox).map(|envelope| envelope.msg_id).eq(0..1_000));
    sender.join().unwrap();
    assert!(has_finished(&server_two));
    finish(server_two);
}

/// With real sockets, an attempt to connect can race with the peer's end, and its failed handshake
/// then adds a cause to the diagnosis.
#[test]
fn finish_returns_exactly_the_messages_that_have_not_entered_a_closed_inbox() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, server_two)] =
        cluster.start_all_with(|builder| builder.inbox_capacity(4).linger(SHORT));
    send_numbered(&one, TWO, 100);
    wait_until(|| two.inbox.is_full());
    finish(server_two);

    let error = fail_to_finish(server_one);
    let diagnosis = "peer 2 at server-2:1 has finished, and has closed its inbox";
    assert_eq!(error.to_string(), format!("peer 2 has not acknowledged 96 messages; {diagnosis}"));
    assert!(error.report.peers[0].undelivered().map(|envelope| envelope.msg_id).eq(4..100));
}

#[test]
fn finish_fails_for_ordinary_messages_that_have_returned() {
    let cluster = Cluster::new(2);
    let [(one, server_one), _two] = cluster.start_all();
    send_numbered(&one, ONE, 2);
    send_numbered(&one, THREE, 1);
    send_numbered(&one, Pid::new(4), 2);
    one.outbox.send(Envelope::to(THREE, "this may return").or_return()).unwrap();
    assert_eq!(
        fail_to_finish(server_one).to_string(),
        "2 messages to 1 returned (a server cannot send to itself); \
         3 messages to 3 returned (no peer of this server has that pid)"
    );
}

#[test]
fn a_receiver_that_has_missed_ordinary_messages_fails_to_finish() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).max_message(100));
    one.outbox.send(Envelope::to(TWO, "this may return").or_return()).unwrap();
    one.outbox.send(Envelope::to(TWO, vec![0; 101])).unwrap();
    await_stats(&server_one, TWO, |peer| peer.returned.total() == 2);
    let (two, server_two) = cluster.start(TWO);
    drop(two.outbox);
    fail_to_finish(server_one);

    assert_eq!(until_end(&two.inbox).count(), 0);
    let error = fail_to_finish(server_two);
    assert_eq!(error.to_string(), "peer 1 gave up 1 message to this server");
    assert_eq!(error.report.stats.peer(ONE).unwrap().missed, 2);
}

#[test]
fn finish_does_not_wait_for_a_peer_that_is_not_running_and_lacks_no_message() {
    for cluster in [Cluster::over_tcp(3), Cluster::over_tcp(3).with_keys()] {
        let (one, server_one) = start(cluster.builder(ONE).linger(DAY));
        let (two, _server_two) = cluster.start(TWO);
        one.outbox.send(Envelope::to(TWO, "a line")).unwrap();
        finish(server_one);
        assert_eq!(receive(&two).msg, "a line");
    }
}

#[test]
fn a_peer_that_has_finished_has_still_finished_after_a_removal() {
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let [(one, server_one), (two, server_two)] =
            cluster.start_all_with(|builder| builder.linger(DAY));
        drop(one.outbox);
        assert!(has_finished(&server_two));
        server_two.reconfigure(&cluster.only(&[TWO])).unwrap();
        server_two.reconfigure(&cluster.config).unwrap();
        assert!(has_finished(&server_two));

        two.outbox.send(Envelope::to(ONE, "welcome back")).unwrap();
        drop(two.outbox);
        assert_eq!(until_end(&two.inbox).count(), 0);
        assert_eq!(until_end(&one.inbox).count(), 1);
        finish(server_two);
        finish(server_one);
    }
}

#[test]
fn a_removal_releases_an_inbox_that_waits_for_the_peer() {
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let [(one, server_one), (two, server_two)] =
            cluster.start_all_with(|builder| builder.linger(DAY));
        drop(one.outbox);
        assert!(has_finished(&server_two));
        server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
        assert_eq!(until_end(&one.inbox).count(), 0);
        finish(server_one);

        drop(two.outbox);
        assert_eq!(until_end(&two.inbox).count(), 0);
        finish(server_two);
    }
}

#[test]
fn a_peer_that_removes_this_server_and_adds_it_again_has_not_finished_yet() {
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let [(one, server_one), (two, server_two)] =
            cluster.start_all_with(|builder| builder.linger(DAY));
        await_connection(&server_one, (&one, &two));
        drop(two.outbox);
        server_one.reconfigure(&cluster.only(&[ONE])).unwrap();
        assert!(!has_finished(&server_two));
        server_one.reconfigure(&cluster.config).unwrap();
        one.outbox.send(Envelope::to(TWO, "one more")).unwrap();
        finish(server_one);

        assert_eq!(until_end(&two.inbox).count(), 1);
        finish(server_two);
    }
}

#[test]
fn an_inbox_that_ends_without_a_stopped_peer_makes_finish_fail() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] =
        cluster.start_all_with(|builder| builder.linger(SHORT));
    let stopping = thread::spawn(move || shut_down(server_two));
    drop(one.outbox);
    assert_eq!(until_end(&one.inbox).count(), 0);
    let losses = fail_to_finish(server_one).report.losses;
    assert_matches!(losses[..], [Loss::PeerLost { peer: TWO, .. }], "{losses:?}");
    stopping.join().unwrap();
}

#[test]
fn a_goodbye_says_stopped_after_a_drop_or_a_panic() {
    for panics in [false, true] {
        let cluster = Cluster::new(2);
        let [(_one, server_one), (_two, server_two)] = cluster.start_all();
        let program = thread::spawn(move || {
            let _server = server_one;
            assert!(!panics, "this panic is part of a test");
        });
        assert!(!has_finished(&server_two));
        assert_eq!(program.join().is_err(), panics);
    }
}

#[test]
fn a_goodbye_says_finished_if_a_panic_drops_the_outbox_first() {
    fn work(_mailbox: Mailbox) {
        panic!("this panic is part of a test");
    }

    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] = cluster.start_all();
    let program = thread::spawn(move || {
        let _server = server_one;
        work(one);
    });
    assert!(has_finished(&server_two));
    assert!(program.join().is_err());
}

/// The second message waits in the outbox, because the window is full until server 2 starts.
#[test]
fn a_goodbye_says_finished_if_the_outbox_was_dropped_first_although_it_held_messages() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).window(1_000).linger(DAY));
    for _ in 0..3 {
        one.outbox.send(Envelope::to(TWO, vec![0; 1_000])).unwrap();
    }
    drop(one.outbox);
    let ended = thread::spawn(move || drop(server_one));
    assert_eq!(until_end(&one.inbox).count(), 0);

    let (two, server_two) = cluster.start(TWO);
    assert!(has_finished(&server_two));
    assert_eq!(two.inbox.len(), 3);
    ended.join().unwrap();
}

#[test]
fn a_worker_whose_inbox_has_no_capacity_can_stop_after_any_job() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).linger(DAY));
    send_numbered(&one, TWO, 30);
    for first in [0, 10, 20] {
        let (worker, server) = start(cluster.builder(TWO).inbox_capacity(0));
        for id in first..first + 10 {
            // A reader that only polls must get its messages too.
            let job = poll("a job", || worker.inbox.try_recv().ok(), Option::is_some);
            assert_eq!(job.unwrap().msg_id, id);
        }
        shut_down(server);
    }
    // The source waits for the next process, although it has nothing left for it but its goodbye.
    let source = thread::spawn(move || finish(server_one));
    wait_until(|| one.inbox.try_recv() == Err(TryRecvError::Disconnected));
    let (_worker, server) = cluster.start(TWO);
    assert!(has_finished(&server));
    source.join().unwrap();
}

#[test]
fn a_server_without_an_outbox_leaves_and_still_receives() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    for id in 0..1_000 {
        one.outbox.send(Envelope::broadcast("last").with_id(id)).unwrap();
    }
    drop(one.outbox);
    for id in 0..1_000 {
        assert_eq!(receive(&two).msg_id, id);
    }
    await_event(&server_two, |event| matches!(event, Event::Left { peer: ONE, .. }));
    two.outbox.send(Envelope::broadcast("are you there?")).unwrap();
    drop(two.outbox);
    let rest: Vec<_> = until_end(&one.inbox).map(|envelope| envelope.msg).collect();
    assert_eq!(rest, ["are you there?"]);
    for server in [server_one, server_two] {
        let report = finish(server);
        assert_eq!(report.ended, EndCause::PeersLeft);
    }
}

#[test]
fn a_server_runs_until_its_last_outbox_or_asker_is_dropped() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    let further = server_one.outbox_to(TWO).unwrap();
    let asker = server_one.asker();
    let caller = server_two.asker();
    let call = thread::spawn(move || caller.ask(ONE, "anything else?", harness::BOUND));
    drop(one.outbox);
    drop(two.outbox);
    further.send(Envelope::to(TWO, "first")).unwrap();
    drop(further);
    assert_eq!(until_end(&two.inbox).next().unwrap().msg, "first");
    asker.answer(&until_end(&one.inbox).next().unwrap(), "one more thing").unwrap();
    drop(asker);
    assert_eq!(call.join().unwrap().unwrap().msg, "one more thing");
    assert_eq!(until_end(&two.inbox).count(), 0);
    assert_eq!(until_end(&one.inbox).count(), 0);
    for server in [server_one, server_two] {
        finish(server);
    }
}

#[test]
fn an_idle_server_ends_although_its_peer_has_not_finished() {
    let cluster = Cluster::new(2);
    let (one, server_one) = start(cluster.builder(ONE).idle_timeout(Some(SHORT)));
    let _two = cluster.start(TWO);
    drop(one.outbox);
    assert_eq!(until_end(&one.inbox).count(), 0);
    until_end(server_one.events()).count();
    let change = server_one.reconfigure(&cluster.config);
    assert_matches!(change, Err(ReconfigureError::Ended));
    assert_eq!(finish(server_one).ended, EndCause::Idle);
}

#[test]
fn a_dropped_server_sends_its_queued_messages() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    one.outbox.send(Envelope::broadcast("the last")).unwrap();
    let ended = thread::spawn(move || drop(server_one));
    assert_eq!(receive(&two).msg, "the last");
    await_event(&server_two, |event| matches!(event, Event::Left { peer: ONE, .. }));
    assert_eq!(until_end(&one.inbox).count(), 0);
    ended.join().unwrap();
    assert!(one.outbox.send(Envelope::broadcast("too late")).is_err());
}

#[test]
fn a_shutdown_accounts_for_every_message_of_busy_senders() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, _server_two)] = cluster.start_all();
    let mut senders = Vec::new();
    for _ in 0..4 {
        let outbox = one.outbox.clone();
        senders.push(thread::spawn(move || {
            let mut accepted = 0_u64;
            while outbox.send(Envelope::to(TWO, "x")).is_ok() {
                accepted += 1;
            }
            accepted
        }));
    }
    for _ in 0..1_000 {
        receive(&two);
    }
    // Server 2 reads until its inbox ends, so that nothing remains undelivered.
    thread::spawn(move || while two.inbox.recv().is_ok() {});
    let stats = shut_down_allowing(server_one, |loss| matches!(loss, Loss::Discarded { .. })).stats;
    let mut sent = 0;
    for sender in senders {
        sent += sender.join().unwrap();
    }
    let unacknowledged = sent - stats.peer(TWO).unwrap().acknowledged;
    // The senders refill the outbox while the server closes it. Messages in it at that moment are
    // lost, and counted as discarded.
    assert!(stats.discarded <= unacknowledged, "{unacknowledged} of {stats:?}");
    assert!(unacknowledged <= one.outbox.capacity().unwrap() as u64, "{unacknowledged}");
}

#[test]
fn a_url_belongs_to_one_server_at_a_time() {
    for cluster in [Cluster::new(1), Cluster::over_tcp(1), Cluster::simulated(1)] {
        let (_mailbox, server) = cluster.start(ONE);
        assert_matches!(cluster.builder(ONE).start(), Err(StartError::Bind { .. }));
        shut_down(server);
        drop(cluster.start(ONE));
    }
}

#[test]
fn a_channel_that_is_too_large_is_rejected() {
    let cluster = Cluster::new(1);
    let builder = || cluster.builder(ONE);
    for builder in [builder().outbox_capacity(usize::MAX), builder().inbox_capacity(usize::MAX)] {
        assert_matches!(builder.start(), Err(StartError::Capacity { .. }));
    }
}

/// A message whose destructor panics. It runs in a thread of the server.
struct Bomb;

impl AsRef<[u8]> for Bomb {
    fn as_ref(&self) -> &[u8] {
        b"tick"
    }
}

impl Drop for Bomb {
    fn drop(&mut self) {
        panic!("this panic is part of a test");
    }
}

#[test]
fn a_panic_in_a_thread_ends_the_server_and_is_raised_by_finish() {
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    one.outbox.send(Envelope::broadcast(Bytes::from_owner(Bomb))).unwrap();
    assert_eq!(until_end(&one.inbox).count(), 0);
    let panic = thread::spawn(move || finish(server_one)).join().unwrap_err();
    assert_eq!(*panic.downcast::<&str>().unwrap(), "this panic is part of a test");
}
