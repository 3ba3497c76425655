//! How a server ends: after its last outbox is dropped, by a shutdown, or with a panic.

use std::thread;
use std::time::Duration;

use raft_cluster::{Bytes, Ending, Envelope, Event, ReconfigureError, StartError};

use crate::support::{Cluster, ONE, TWO, await_event, join, receive, shut_down, start, until_end};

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
        let report = join(server);
        assert!(report.all_acknowledged());
        assert_eq!(report.ended, Ending::PeersLeft);
    }
}

#[test]
fn a_server_runs_until_its_last_outbox_or_asker_is_dropped() {
    let cluster = Cluster::new(2);
    let [(one, server_one), (two, server_two)] = cluster.start_all();
    let further = server_one.outbox_to(TWO).unwrap();
    let asker = server_one.asker();
    two.outbox.send(Envelope::to(ONE, "anything else?")).unwrap();
    drop(one.outbox);
    drop(two.outbox);
    further.send(Envelope::to(TWO, "first")).unwrap();
    drop(further);
    assert_eq!(until_end(&two.inbox).next().unwrap().msg, "first");
    asker.answer(&until_end(&one.inbox).next().unwrap(), "one more thing").unwrap();
    drop(asker);
    let received: Vec<_> = until_end(&two.inbox).map(|envelope| envelope.msg).collect();
    assert_eq!(received, ["one more thing"]);
    assert_eq!(until_end(&one.inbox).count(), 0);
    for server in [server_one, server_two] {
        assert!(join(server).all_acknowledged());
    }
}

#[test]
fn an_idle_server_ends_although_its_peer_never_started() {
    let cluster = Cluster::new(2);
    let idle = Duration::from_millis(10);
    let (one, server_one) = start(cluster.builder(ONE).idle_timeout(Some(idle)).linger(idle));
    drop(one.outbox);
    assert_eq!(until_end(&one.inbox).count(), 0);
    assert_eq!(until_end(server_one.events()).count(), 0);
    let change = server_one.reconfigure(&cluster.config);
    assert!(matches!(change, Err(ReconfigureError::Ended)), "{change:?}");
    assert_eq!(join(server_one).ended, Ending::Idle);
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
    let stats = shut_down(server_one).stats;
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
        assert!(matches!(cluster.builder(ONE).start(), Err(StartError::Bind { .. })));
        shut_down(server);
        drop(cluster.start(ONE));
    }
}

#[test]
fn a_channel_that_is_too_large_is_rejected() {
    let cluster = Cluster::new(1);
    let builder = || cluster.builder(ONE);
    for builder in [builder().outbox_capacity(usize::MAX), builder().inbox_capacity(usize::MAX)] {
        assert!(matches!(builder.start(), Err(StartError::Capacity { .. })));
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
fn a_panic_in_a_thread_ends_the_server_and_is_raised_by_join() {
    let cluster = Cluster::new(2);
    let (one, server_one) = cluster.start(ONE);
    one.outbox.send(Envelope::broadcast(Bytes::from_owner(Bomb))).unwrap();
    assert_eq!(until_end(&one.inbox).count(), 0);
    let panic = thread::spawn(move || join(server_one)).join().unwrap_err();
    assert_eq!(*panic.downcast::<&str>().unwrap(), "this panic is part of a test");
}
