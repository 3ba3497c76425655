//! Waiting until messages have arrived.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use harness::{BOUND, poll};
use raft_cluster::{Envelope, FlushError, Loss, Pid, ReturnReason};

use crate::support::{Cluster, ONE, THREE, TWO, builder, finish, receive, start, until_end};

#[test]
fn after_a_flush_the_messages_of_all_outboxes_are_in_the_inbox() {
    for cluster in Cluster::with_each_transport(3) {
        // Server 3 never starts.
        let (one, server_one) = start(cluster.builder(ONE).linger(Duration::ZERO));
        let (two, _server_two) = cluster.start(TWO);
        for _ in 0..50 {
            one.outbox.send(Envelope::to(TWO, "direct")).unwrap();
            one.outbox.send(Envelope::broadcast("broadcast")).unwrap();
            let outbox = server_one.outbox_to(TWO).unwrap();
            outbox.send(Envelope::to(TWO, vec![0; 200_000])).unwrap();
            drop(outbox);
            server_one.flush(TWO, BOUND).unwrap();
            assert_eq!(two.inbox.try_iter().count(), 3);
        }
        server_one.flush(TWO, Duration::ZERO).unwrap();
    }
}

#[test]
fn a_timeout_has_a_diagnosis_and_cancels_nothing() {
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    one.outbox.send(Envelope::to(TWO, "patient")).unwrap();
    let error = server_one.flush(TWO, Duration::ZERO).unwrap_err();
    assert_matches!(error, FlushError::TimedOut { diagnosis: Some(_), .. });
    assert!(error.to_string().starts_with("the flush to peer 2 has timed out; peer 2 at"));

    let (two, _server_two) = cluster.start(TWO);
    server_one.flush(TWO, BOUND).unwrap();
    assert_eq!(two.inbox.try_recv().unwrap().msg, "patient");
}

#[test]
fn a_returned_message_fails_the_flushes_of_all_threads_but_only_for_its_peer() {
    let cluster = Cluster::new(3);
    let (one, server_one) = start(cluster.builder(ONE).max_message(100));
    one.outbox.send(Envelope::to(TWO, vec![0; 101])).unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let error = server_one.flush(TWO, BOUND).unwrap_err().to_string();
                assert!(error.contains("peer 2 may be lost: 1 message to 2 returned"), "{error}");
            });
        }
    });
    server_one.flush(THREE, BOUND).unwrap();
}

/// The final report counts the messages to all unknown pids under the first one.
#[test]
fn a_message_that_was_returned_before_its_peer_was_added_fails_the_flush() {
    let cluster = Cluster::new(3);
    let (one, server_one) = start(builder(&cluster.only(&[ONE]), ONE));
    for pid in [Pid::new(99), TWO] {
        one.outbox.send(Envelope::to(pid, "too early")).unwrap();
    }
    poll("both messages to return", || server_one.stats().no_such_peer, |count| *count == 2);
    for pid in [ONE, TWO] {
        assert_matches!(server_one.flush(pid, BOUND), Err(FlushError::NoSuchPeer { .. }));
    }

    server_one.reconfigure(&cluster.config).unwrap();
    let Err(FlushError::Lost { losses, .. }) = server_one.flush(TWO, BOUND) else {
        panic!("the flush hides the loss");
    };
    assert_matches!(losses[..], [Loss::Returned { reason: ReturnReason::NoSuchPeer, .. }]);
    server_one.flush(THREE, BOUND).unwrap();
}

#[test]
fn a_server_that_has_ended_by_itself_answers_from_its_final_losses() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (_two, server_two)] = cluster.start_all();
    one.outbox.send(Envelope::to(TWO, "last words")).unwrap();
    server_one.flush(TWO, BOUND).unwrap();
    drop(one.outbox);
    finish(server_two);
    // The events end once both threads have.
    until_end(server_one.events()).count();

    server_one.flush(TWO, Duration::MAX).unwrap();
    assert_matches!(server_one.flush(THREE, Duration::MAX), Err(FlushError::NoSuchPeer { .. }));
}

#[test]
fn a_flusher_does_not_keep_the_inbox_open_and_outlives_its_server() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    let flusher = server_one.flusher();
    one.outbox.send(Envelope::to(TWO, "last words")).unwrap();
    drop(one.outbox);
    drop(two.outbox);
    assert_eq!(until_end(&two.inbox).count(), 1);
    assert_eq!(until_end(&one.inbox).count(), 0);
    finish(server_one);
    finish(server_two);
    flusher.flush(TWO, Duration::MAX).unwrap();
}

#[test]
fn a_server_can_finish_while_a_thread_keeps_flushing() {
    for cluster in Cluster::with_each_transport(2) {
        let [(one, server_one), (two, _server_two)] = cluster.start_all();
        let flusher = server_one.flusher();
        let background = thread::spawn(move || {
            loop {
                if let Err(error) = flusher.flush(TWO, BOUND) {
                    return error;
                }
            }
        });
        for _ in 0..1_000 {
            one.outbox.send(Envelope::to(TWO, "record")).unwrap();
        }
        finish(server_one);
        assert_eq!(two.inbox.len(), 1_000);
        assert_matches!(background.join().unwrap(), FlushError::Ended { pid: TWO, .. });
    }
}

#[test]
fn responses_survive_a_crash_that_follows_their_flush() {
    const LARGE: usize = 4 << 20;
    for cluster in Cluster::with_each_transport(2) {
        let [(one, client), (two, service)] = cluster.start_all();
        one.outbox.send(Envelope::to(TWO, "request")).unwrap();
        two.outbox.send(receive(&two).reply(vec![0; LARGE])).unwrap();
        service.flush(ONE, BOUND).unwrap();
        assert_eq!(one.inbox.try_recv().unwrap().msg.len(), LARGE);

        let asker = client.asker();
        let call = thread::spawn(move || asker.ask(TWO, "question", BOUND));
        service.asker().answer(&receive(&two), vec![0; LARGE]).unwrap();
        service.flush(ONE, BOUND).unwrap();
        service.abort();
        assert_eq!(call.join().unwrap().unwrap().msg.len(), LARGE);
    }
}
