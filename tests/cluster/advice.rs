//! Follows the advice of the documentation, in the situations in which a mistake in it would go
//! unnoticed. Each test names the place of its advice.

mod calls;
mod registration;
mod repeats;
mod saving;
mod upgrades;
mod whole_cluster;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, thread};

use harness::{BOUND, poll, within_bound};
use raft_cluster::crossbeam_channel::{
    Select, TryRecvError, after, bounded, select, tick, unbounded,
};
use raft_cluster::{
    BoxError, Builder, Envelope, Event, Incarnation, Job, Mailbox, OnOutage, PeerState, Pid,
    Receiver, ReturnReason, Server,
};

use crate::support::{
    Call, Cluster, ONE, THREE, TWO, await_connection, await_stats, finish, is_unread, receive,
    shut_down, shut_down_allowing, start, try_shut_down, until_end,
};

/// Many more messages than [`small_buffers`] hold.
const MESSAGES: i64 = 500;

fn small_buffers(builder: Builder) -> Builder {
    builder.window(16_000).outbox_capacity(8).inbox_capacity(8)
}

fn quick_to_notice_outages(builder: Builder) -> Builder {
    builder.heartbeat(Duration::from_millis(50)).peer_timeout(Duration::from_millis(300))
}

fn message(to: Pid, id: i64) -> Envelope {
    Envelope::to(to, vec![0; 1_000]).with_id(id)
}

/// `zeromq.md`, "Waiting until a peer is up", and `Envelope::or_return`.
#[test]
fn a_flush_waits_for_a_peer_although_another_thread_takes_the_events() {
    let cluster = Cluster::simulated(2);
    let (one, server_one) = cluster.start(ONE);
    let events = server_one.events().clone();
    thread::spawn(move || events.iter().count());
    let (two, _server_two) = cluster.start(TWO);

    one.outbox.send(message(TWO, 1)).unwrap();
    server_one.flush(TWO, BOUND).unwrap();
    one.outbox.send(message(TWO, 2).or_return()).unwrap();
    assert_eq!(receive(&two).msg_id, 1);
    assert_eq!(receive(&two).msg_id, 2);
}

#[test]
fn the_documentation_shows_the_tested_loop_of_the_boss() {
    let code = include_str!("advice/registration.rs");
    let source = fs::read_to_string("src/server.rs").unwrap();
    let documentation = source.replace("    ///\n", "\n").replace("    /// ", "");
    assert!(documentation.contains(code));
}

type Workers = HashMap<Pid, Incarnation>;

/// Runs the loop of `Server::stats_of`, "Knowing who is up", during `act`, which gets its updates.
fn serve_during(mailbox: &Mailbox, server: &Server, act: impl FnOnce(&Receiver<Workers>)) {
    /// Ends the loop even if `act` panics.
    struct DrainOnDrop<'a>(&'a Server);

    impl Drop for DrainOnDrop<'_> {
        fn drop(&mut self) {
            self.0.drain(BOUND);
        }
    }

    let (sender, updates) = unbounded();
    let update = |workers| sender.send(workers).unwrap();
    thread::scope(|scope| {
        scope.spawn(|| registration::serve(mailbox, server, update));
        let _drain = DrainOnDrop(server);
        act(&updates);
    });
}

/// Skips updates until one matches, and returns it.
#[track_caller]
fn await_update(updates: &Receiver<Workers>, is_wanted: fn(&Workers) -> bool) -> Workers {
    poll("an update of the boss", || updates.recv_timeout(BOUND).unwrap(), is_wanted)
}

/// Waits until the loop has a worker, and checks that it is this one.
#[track_caller]
fn expect_worker(updates: &Receiver<Workers>, worker: &Server) {
    let workers = await_update(updates, |workers| !workers.is_empty());
    assert_eq!(workers, [(worker.pid(), worker.incarnation())].into());
}

fn start_registered_worker(cluster: &Cluster) -> (Mailbox, Server) {
    let (mailbox, worker) = cluster.start(TWO);
    mailbox.outbox.send(Envelope::to(ONE, "register")).unwrap();
    worker.flush(ONE, BOUND).unwrap();
    (mailbox, worker)
}

#[test]
fn a_worker_is_listed_although_the_events_of_its_restarts_were_dropped() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = cluster.start(ONE);
    while boss.stats().events_missed == 0 {
        let (_mailbox, worker) = start_registered_worker(&cluster);
        shut_down(worker);
    }
    let (_mailbox, worker) = start_registered_worker(&cluster);
    serve_during(&mailbox, &boss, |updates| expect_worker(updates, &worker));
}

#[test]
fn a_worker_that_is_removed_while_it_is_up_is_no_longer_listed() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = cluster.start(ONE);
    let (_mailbox, worker) = start_registered_worker(&cluster);
    serve_during(&mailbox, &boss, |updates| {
        expect_worker(updates, &worker);
        boss.reconfigure(&cluster.only(&[ONE])).unwrap();
        await_update(updates, Workers::is_empty);
    });
}

#[test]
fn a_worker_that_has_crashed_while_the_boss_was_busy_is_not_registered() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = cluster.start(ONE);
    let (_old_mailbox, crashed) = start_registered_worker(&cluster);
    crashed.abort();
    let (_new_mailbox, worker) = start_registered_worker(&cluster);
    serve_during(&mailbox, &boss, |updates| expect_worker(updates, &worker));
}

#[test]
fn a_worker_that_was_only_silent_is_taken_back_without_a_new_registration() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = start(quick_to_notice_outages(cluster.builder(ONE)));
    let (_mailbox, worker) = start_registered_worker(&cluster);
    serve_during(&mailbox, &boss, |updates| {
        expect_worker(updates, &worker);
        cluster.network().cut_one_way(TWO, ONE);
        await_update(updates, Workers::is_empty);
        cluster.network().heal();
        expect_worker(updates, &worker);
    });
}

#[test]
fn a_worker_that_cannot_hear_the_boss_is_not_listed_until_it_can() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = start(quick_to_notice_outages(cluster.builder(ONE)));
    let (_mailbox, worker) = start_registered_worker(&cluster);
    serve_during(&mailbox, &boss, |updates| {
        expect_worker(updates, &worker);
        cluster.network().cut_one_way(ONE, TWO);
        await_update(updates, Workers::is_empty);
        cluster.network().heal();
        expect_worker(updates, &worker);
    });
}

#[test]
fn a_restarted_boss_lists_a_worker_that_registers_at_every_up() {
    let cluster = Cluster::simulated(2);
    let (mailbox, worker) = cluster.start(TWO);
    let outbox = mailbox.outbox.clone();
    let events = worker.events().clone();
    thread::spawn(move || {
        for event in events {
            if let Event::Up { peer: ONE, .. } = event {
                outbox.send(Envelope::to(ONE, "register")).unwrap();
            }
        }
    });
    let start_boss = || {
        let (mailbox, boss) = cluster.start(ONE);
        serve_during(&mailbox, &boss, |updates| expect_worker(updates, &worker));
        boss
    };
    shut_down(start_boss());
    start_boss().abort();
    // The registration for the crashed boss may arrive again, beside the new one.
    shut_down_allowing(start_boss(), is_unread);
}

/// `sending.md`, guarantee 1.
#[test]
fn a_get_sees_a_set_that_was_a_question_although_several_threads_read_the_inbox() {
    let cluster = Cluster::simulated(2);
    let [(_one, client), (two, store)] = cluster.start_all();
    let value = Arc::new(AtomicI64::new(0));
    let (applied, slow_disk) = bounded(0);
    for _ in 0..4 {
        let inbox = two.inbox.clone();
        let asker = store.asker();
        let value = Arc::clone(&value);
        let applied = applied.clone();
        thread::spawn(move || {
            for envelope in inbox {
                if let Ok(new) = envelope.parse_json() {
                    applied.send(()).unwrap();
                    value.store(new, SeqCst);
                }
                asker.answer_json(&envelope, &value.load(SeqCst)).unwrap();
            }
        });
    }
    let get = || client.asker().ask_json::<i64>(TWO, "get", BOUND).unwrap();

    let set = Call::start(&client, TWO, "7");
    poll("the set to arrive", || store.stats().messages_received, |count| *count == 1);
    assert_eq!(get(), 0, "the arrival of a set, which a flush awaits, is not enough");
    slow_disk.recv_timeout(BOUND).unwrap();
    set.result().unwrap();
    assert_eq!(get(), 7);
}

/// `Server::drain`, on the message "restart".
#[test]
fn a_worker_that_drains_at_a_restart_command_handles_it_and_its_backlog_once() {
    const RESTART: i64 = 3;
    let cluster = Cluster::simulated(2);
    let (one, boss) = cluster.start(ONE);
    let (two, worker) = cluster.start(TWO);
    for id in 0..10 {
        one.outbox.send(message(TWO, id)).unwrap();
    }
    boss.flush(TWO, BOUND).unwrap();

    let mut handled = Vec::new();
    for envelope in until_end(&two.inbox) {
        if envelope.msg_id == RESTART {
            worker.drain(BOUND);
        }
        handled.push(envelope.msg_id);
    }
    try_shut_down(worker).unwrap();
    assert_eq!(handled, Vec::from_iter(0..10));

    let (two, _worker) = cluster.start(TWO);
    one.outbox.send(message(TWO, 10)).unwrap();
    assert_eq!(receive(&two).msg_id, 10);
}

/// `Server::drain`, "Stopping by hand", steps 3 to 5.
#[test]
fn a_stop_delivers_the_backlog_of_a_sending_thread_that_reads_its_channel_to_the_end() {
    let cluster = Cluster::simulated(2);
    let [(one, service), (two, _sink)] = cluster.start_all_with(small_buffers);
    let (queue, queued) = unbounded();
    for id in 0..MESSAGES {
        queue.send(message(TWO, id)).unwrap();
    }
    let outbox = one.outbox.clone();
    let sender = thread::spawn(move || {
        for envelope in queued {
            outbox.send(envelope).unwrap();
        }
    });
    service.drain(BOUND);
    assert_eq!(until_end(&one.inbox).count(), 0);
    assert!(!queue.is_empty());

    drop(queue);
    thread::scope(|scope| {
        scope.spawn(|| {
            sender.join().unwrap();
            service.shutdown().unwrap();
        });
        for id in 0..MESSAGES {
            assert_eq!(receive(&two).msg_id, id);
        }
    });
}

/// Resends the envelopes whose reason is temporary according to `Event::Returned`, until `inbox`
/// has yielded this many messages. Returns their ids.
fn resend_until_received(
    (mailbox, server): (&Mailbox, &Server),
    inbox: &Receiver<Envelope>,
    count: usize,
) -> Vec<i64> {
    let temporary = [ReturnReason::PeerDown, ReturnReason::WindowFull, ReturnReason::InboxClosed];
    let ticker = tick(Duration::from_millis(10));
    let deadline = after(BOUND);
    let mut returned = Vec::new();
    let mut received = Vec::new();
    while received.len() < count {
        select! {
            recv(server.events()) -> event => match event.unwrap() {
                Event::Returned { envelope, reason, .. } if temporary.contains(&reason) => {
                    returned.push(envelope);
                }
                _ => {}
            },
            recv(ticker) -> _ => {
                if server.diagnose(TWO).is_none() {
                    for envelope in returned.drain(..) {
                        mailbox.outbox.send(envelope).unwrap();
                    }
                }
            }
            recv(inbox) -> envelope => received.push(envelope.unwrap().msg_id),
            recv(deadline) -> _ => panic!("only these messages have arrived: {received:?}"),
        }
    }
    received.sort_unstable();
    received
}

/// No `Up` follows a full window.
#[test]
fn a_ticker_resends_what_has_returned_from_a_healthy_peer() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, _server_two)] = cluster.start_all_with(small_buffers);
    await_connection(&server_one, (&one, &two));
    cluster.network().cut(ONE, TWO);
    // The window takes all but a few of these.
    for id in 0..20 {
        one.outbox.send(message(TWO, id).or_return()).unwrap();
    }
    await_stats(&server_one, TWO, |peer| peer.returned.window_full > 0);
    cluster.network().heal();

    let received = resend_until_received((&one, &server_one), &two.inbox, 20);
    assert_eq!(received, Vec::from_iter(0..20));
}

#[test]
fn a_ticker_resends_what_has_returned_from_a_peer_that_was_absent_or_had_stopped() {
    let cluster = Cluster::simulated(2);
    let (one, server_one) = cluster.start(ONE);
    one.outbox.send(message(TWO, 1).or_return()).unwrap();
    await_stats(&server_one, TWO, |peer| peer.returned.peer_down == 1);

    let (two, server_two) = cluster.start(TWO);
    await_connection(&server_one, (&one, &two));
    shut_down(server_two);
    await_stats(&server_one, TWO, |peer| peer.state == PeerState::Left);
    one.outbox.send(message(TWO, 2).or_return()).unwrap();
    await_stats(&server_one, TWO, |peer| peer.returned.inbox_closed == 1);

    let (two, _server_two) = cluster.start(TWO);
    assert_eq!(resend_until_received((&one, &server_one), &two.inbox, 2), [1, 2]);
}

/// `sending.md`, "Slow peers", and the costs of `OnOutage::Wait`.
#[test]
fn an_outbox_and_a_thread_for_each_peer_let_a_healthy_one_pass_an_absent_one() {
    let cluster = Cluster::simulated(3);
    let waiting = small_buffers(cluster.builder(ONE)).on_outage(OnOutage::Wait);
    let (_one, server_one) = start(waiting.linger(Duration::ZERO));
    let spawn_sender = |peer| {
        let outbox = server_one.outbox_to(peer).unwrap();
        thread::spawn(move || (0..MESSAGES).try_for_each(|id| outbox.send(message(peer, id))))
    };
    let to_absent_peer = spawn_sender(THREE);
    await_stats(&server_one, THREE, |peer| peer.blocked > Duration::ZERO);

    let (two, _server_two) = cluster.start(TWO);
    spawn_sender(TWO);
    for id in 0..MESSAGES {
        assert_eq!(receive(&two).msg_id, id);
    }
    assert!(!to_absent_peer.is_finished());
    assert_eq!(server_one.stats_of(THREE).unwrap().state, PeerState::Awaited);
    server_one.abort();
}

const REQUEST: i64 = 0;
const RESPONSE: i64 = 1;

/// Runs `exchange` on two servers. Each sends [`MESSAGES`] requests, and responds to as many.
fn exchange_both_ways(exchange: fn(&Mailbox, &Server, Pid)) {
    let cluster = Cluster::simulated(2);
    let [one, two] = cluster.start_all_with(small_buffers);
    within_bound("all requests have a response", move || {
        thread::scope(|scope| {
            scope.spawn(|| exchange(&one.0, &one.1, TWO));
            exchange(&two.0, &two.1, ONE);
        });
    });
}

/// `Mailbox`, "One thread for everything".
#[test]
fn one_thread_that_keeps_reading_and_limits_its_requests_has_a_bounded_queue() {
    const MAX_OUTSTANDING: i64 = 100;
    exchange_both_ways(|mailbox, server, peer| {
        let outbox = server.outbox_to(peer).unwrap();
        let mut queue = VecDeque::new();
        let mut requested = 0;
        let mut responses = 0;
        let mut responded = 0;
        while responses < MESSAGES || responded < MESSAGES || !queue.is_empty() {
            while requested < MESSAGES.min(responses + MAX_OUTSTANDING) {
                queue.push_back(message(peer, REQUEST));
                requested += 1;
            }
            assert!(queue.len() <= 2 * MAX_OUTSTANDING as usize);
            let mut select = Select::new();
            let on_message = select.recv(&mailbox.inbox);
            if !queue.is_empty() {
                select.send(&outbox);
            }
            let ready = select.select();
            if ready.index() != on_message {
                ready.send(&outbox, queue.pop_front().unwrap()).unwrap();
            } else if ready.recv(&mailbox.inbox).unwrap().msg_id == REQUEST {
                queue.push_back(message(peer, RESPONSE));
                responded += 1;
            } else {
                responses += 1;
            }
        }
    });
}

/// `Mailbox`, "Deadlocks", and `sending.md`, "Slow peers".
#[test]
fn a_reader_that_never_waits_for_its_sending_thread_cannot_deadlock() {
    exchange_both_ways(|mailbox, _, peer| {
        let (queue, queued) = unbounded();
        for _ in 0..MESSAGES {
            queue.send(message(peer, REQUEST)).unwrap();
        }
        thread::scope(|scope| {
            scope.spawn(|| {
                for envelope in queued {
                    mailbox.outbox.send(envelope).unwrap();
                }
            });
            for envelope in mailbox.inbox.iter().take(2 * MESSAGES as usize) {
                if envelope.msg_id == REQUEST {
                    queue.send(message(peer, RESPONSE)).unwrap();
                }
            }
            drop(queue);
        });
    });
}

/// Starts a service that replies to [`MESSAGES`] requests, and then finishes without a loss.
fn start_responder(builder: Builder) -> JoinHandle<()> {
    let (two, service) = start(builder.on_outage(OnOutage::Wait));
    thread::spawn(move || {
        for _ in 0..MESSAGES {
            let reply = receive(&two).reply(vec![0; 1_000]);
            two.outbox.send_timeout(reply, BOUND).unwrap();
        }
        finish(service);
    })
}

/// `ending.md`, "Finishing".
#[test]
fn a_program_that_reads_while_it_sends_does_not_deadlock_with_its_responder() {
    let cluster = Cluster::simulated(2);
    let (one, producer) = start(small_buffers(cluster.builder(ONE)));
    let responder = start_responder(small_buffers(cluster.builder(TWO)));
    let inbox = one.inbox.clone();
    thread::spawn(move || inbox.iter().count());
    for id in 0..MESSAGES {
        one.outbox.send_timeout(message(TWO, id), BOUND).unwrap();
    }
    finish(producer);
    responder.join().unwrap();
}

/// `ending.md`, "Finishing". The responder's inbox holds all requests, so
/// they arrive long before the last reply leaves.
#[test]
fn the_last_responses_to_a_program_that_has_finished_do_no_harm_if_they_are_replies() {
    let cluster = Cluster::simulated(2);
    let (one, producer) = cluster.start(ONE);
    let builder = small_buffers(cluster.builder(TWO)).inbox_capacity(MESSAGES as usize);
    let responder = start_responder(builder);
    for _ in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "task")).unwrap();
    }
    finish(producer);
    responder.join().unwrap();
}

/// `jobs.md`, "When a job fails".
#[test]
fn the_inbox_of_a_job_that_is_its_own_source_ends_only_in_a_failure() {
    let cluster = Cluster::new(2);
    let boss = Job::new(&cluster.config, ONE, [TWO]);
    let boss = thread::spawn(move || {
        boss.run(|Mailbox { outbox, inbox, .. }| -> Result<(), BoxError> {
            outbox.send(Envelope::to(TWO, "input"))?;
            drop(outbox);
            inbox.iter().take(MESSAGES as usize).count();
            Err("the disk is full".into())
        })
    });
    let worker = Job::new(&cluster.config, TWO, [ONE, TWO]);
    let (steps, result) = within_bound("the worker stops", move || {
        let mut steps = 0;
        let result = worker.run(|mailbox| -> Result<(), BoxError> {
            mailbox.inbox.recv()?;
            while mailbox.inbox.try_recv() != Err(TryRecvError::Disconnected) {
                // Only the inbox may end this loop.
                let _ = mailbox.outbox.send(Envelope::to(ONE, "progress"));
                steps += 1;
            }
            Ok(())
        });
        (steps, result)
    });
    assert!(steps >= MESSAGES, "the worker has stopped while the job was healthy");
    assert_eq!(result.unwrap_err().server(), ONE);
    boss.join().unwrap().unwrap_err();
}
