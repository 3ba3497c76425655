//! Follows the advice of the documentation, in the situations in which a mistake in it would go
//! unnoticed. Each test names the place of its advice.

mod registration;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, thread};

use harness::{BOUND, poll, within_bound};
use raft_cluster::crossbeam_channel::{Select, TryRecvError, bounded, select, tick, unbounded};
use raft_cluster::{
    BoxError, Builder, Envelope, Event, Incarnation, Job, Mailbox, OnOutage, PeerState, Pid,
    Receiver, Server,
};

use crate::support::{
    Call, Cluster, ONE, THREE, TWO, await_event, await_stats, finish, receive, shut_down, start,
    until_end,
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
fn the_book_and_the_api_show_the_tested_loop_over_events() {
    let code = include_str!("advice/registration.rs");
    assert!(fs::read_to_string("docs/sending.md").unwrap().contains(code));
    let source = fs::read_to_string("src/event.rs").unwrap();
    let comments = source.lines().filter_map(|line| line.strip_prefix("///"));
    let lines: Vec<_> = comments.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    assert!(lines.join("\n").contains(code));
}

type Workers = HashMap<Pid, Incarnation>;

/// Runs the loop of `sending.md`, "Knowing who is up", during `act`, which gets its updates.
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

/// Waits until the loop has a worker, and checks that it is this one.
#[track_caller]
fn expect_worker(updates: &Receiver<Workers>, worker: &Server) {
    let workers = until_end(updates).find(|workers| !workers.is_empty()).unwrap();
    assert_eq!(workers, [(worker.pid(), worker.incarnation())].into());
}

fn start_registered_worker(cluster: &Cluster) -> (Mailbox, Server) {
    let (mailbox, worker) = cluster.start(TWO);
    mailbox.outbox.send(Envelope::to(ONE, "register")).unwrap();
    worker.flush(ONE, BOUND).unwrap();
    (mailbox, worker)
}

/// Unread, the events of these restarts would exceed their limit.
#[test]
fn a_worker_is_registered_after_many_restarts_without_a_message() {
    let cluster = Cluster::simulated(2);
    let (mailbox, boss) = cluster.start(ONE);
    serve_during(&mailbox, &boss, |updates| {
        for _ in 0..20 {
            let (_mailbox, worker) = cluster.start(TWO);
            await_stats(&boss, TWO, |peer| peer.incarnation == Some(worker.incarnation()));
            shut_down(worker);
            poll("the loop to read the events", || boss.events().len(), |unread| *unread == 0);
        }
        let (_mailbox, worker) = start_registered_worker(&cluster);
        expect_worker(updates, &worker);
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
        until_end(updates).find(Workers::is_empty);
        cluster.network().heal();
        expect_worker(updates, &worker);
    });
}

/// `sending.md`, "Waiting until messages have arrived".
#[test]
fn the_incarnation_of_an_answer_reveals_a_crash_that_has_lost_flushed_messages() {
    let cluster = Cluster::simulated(2);
    let [(one, client), (two, store)] = cluster.start_all();
    let ask = |mailbox: &Mailbox, store: &Server, msg: &'static str| {
        let call = Call::start(&client, TWO, msg);
        let question = receive(mailbox);
        assert_eq!(question.msg, msg, "the store has got another message first");
        store.asker().answer(&question, "done").unwrap();
        call.result().unwrap().incarnation
    };
    let before = ask(&two, &store, "begin");
    one.outbox.send(Envelope::to(TWO, "handled")).unwrap();
    client.flush(TWO, BOUND).unwrap();
    assert_eq!(receive(&two).msg, "handled");
    assert_eq!(ask(&two, &store, "commit"), before);

    one.outbox.send(Envelope::to(TWO, "lost")).unwrap();
    client.flush(TWO, BOUND).unwrap();
    store.abort();
    let (two, store) = cluster.start(TWO);
    await_stats(&client, TWO, |peer| peer.incarnation == Some(store.incarnation()));
    assert_ne!(ask(&two, &store, "commit"), before);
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

/// `ending.md`, on `process::exit`. Returning from `main` drops the server.
#[test]
fn a_worker_that_returns_from_main_leaves_no_restart_command_for_its_next_process() {
    let cluster = Cluster::simulated(2);
    let (one, _boss) = cluster.start(ONE);
    for id in 1..=5 {
        let (two, worker) = cluster.start(TWO);
        one.outbox.send(Envelope::to(TWO, "restart").with_id(id)).unwrap();
        assert_eq!(receive(&two).msg_id, id);
        drop(worker);
    }
}

/// `sending.md`, "Sending a returned message again". No `Up` follows a full window.
#[test]
fn a_ticker_resends_what_has_returned_from_a_healthy_peer() {
    let cluster = Cluster::simulated(2);
    let [(one, server_one), (two, _server_two)] = cluster.start_all_with(small_buffers);
    for id in 0..MESSAGES {
        one.outbox.send(message(TWO, id).or_return()).unwrap();
    }
    await_stats(&server_one, TWO, |peer| peer.returned.window_full > 0);

    let arrived = within_bound("all messages arrive", move || {
        let ticker = tick(Duration::from_millis(10));
        let mut returned = Vec::new();
        let mut arrived = BTreeSet::new();
        while arrived.len() < MESSAGES as usize {
            select! {
                recv(server_one.events()) -> event => {
                    if let Ok(Event::Returned { envelope, .. }) = event {
                        returned.push(envelope);
                    }
                }
                recv(ticker) -> _ => {
                    if server_one.diagnose(TWO).is_none() {
                        for envelope in returned.drain(..) {
                            one.outbox.send(envelope).unwrap();
                        }
                    }
                }
                recv(two.inbox) -> envelope => assert!(arrived.insert(envelope.unwrap().msg_id)),
            }
        }
        arrived
    });
    assert!(arrived.into_iter().eq(0..MESSAGES));
}

/// What a receiver writes to its disk in one transaction.
#[derive(Default)]
struct Store {
    results: Vec<i64>,
    last_ids: HashMap<(Pid, Incarnation), i64>,
}

impl Store {
    fn handle(&mut self, envelope: &Envelope) {
        let last_id = self.last_ids.entry((envelope.from, envelope.incarnation)).or_default();
        if envelope.msg_id > *last_id {
            *last_id = envelope.msg_id;
            self.results.push(envelope.msg_id);
        }
    }
}

/// `sending.md`, guarantee 3.
#[test]
fn stored_ids_skip_the_repeats_of_a_crash_but_nothing_of_a_restarted_sender() {
    let cluster = Cluster::simulated(2);
    let mut store = Store::default();
    let [(one, sender), (two, receiver)] = cluster.start_all();
    one.outbox.send(message(TWO, 1)).unwrap();
    sender.flush(TWO, BOUND).unwrap();
    store.handle(&receive(&two));

    cluster.network().cut_one_way(TWO, ONE); // loses the acknowledgement
    one.outbox.send(message(TWO, 2)).unwrap();
    store.handle(&receive(&two));
    receiver.abort();
    cluster.network().heal();
    let (two, _receiver) = cluster.start(TWO);
    let repeat = receive(&two);
    assert_eq!(repeat.msg_id, 2);
    store.handle(&repeat);

    finish(sender);
    let (one, _sender) = cluster.start(ONE);
    one.outbox.send(message(TWO, 1)).unwrap();
    store.handle(&receive(&two));
    assert_eq!(store.results, [1, 2, 1]);
}

/// `sending.md`, guarantee 3. The store would skip a message that was returned and resent.
#[test]
fn stored_ids_skip_no_message_of_a_sender_that_waits_through_an_outage() {
    let cluster = Cluster::simulated(2);
    let builder = quick_to_notice_outages(small_buffers(cluster.builder(ONE)));
    let (one, sender) = start(builder.on_outage(OnOutage::Wait));
    let outbox = one.outbox.clone();
    thread::spawn(move || (1..=MESSAGES).try_for_each(|id| outbox.send(message(TWO, id))));
    await_event(&sender, |event| matches!(event, Event::Absent { .. }));

    let (two, _receiver) = cluster.start(TWO);
    let mut store = Store::default();
    while store.results.last() != Some(&MESSAGES) {
        store.handle(&receive(&two));
    }
    assert!(store.results.into_iter().eq(1..=MESSAGES));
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

/// `sending.md`, "One thread for everything".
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

/// Starts a service that responds to [`MESSAGES`] requests, and then finishes without a loss. Its
/// inbox holds them all, so they arrive long before the last response leaves.
fn start_responder(cluster: &Cluster, respond: fn(&Envelope) -> Envelope) -> JoinHandle<()> {
    let builder = small_buffers(cluster.builder(TWO)).inbox_capacity(MESSAGES as usize);
    let (two, service) = start(builder.on_outage(OnOutage::Wait));
    thread::spawn(move || {
        for _ in 0..MESSAGES {
            two.outbox.send_timeout(respond(&receive(&two)), BOUND).unwrap();
        }
        finish(service);
    })
}

/// `ending.md`, "Ending a program whose work is done".
#[test]
fn a_program_and_its_peer_both_finish_if_it_reads_the_responses_first() {
    let cluster = Cluster::simulated(2);
    let (one, producer) = cluster.start(ONE);
    let responder = start_responder(&cluster, |_| message(ONE, RESPONSE));
    for _ in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "task")).unwrap();
    }
    for _ in 0..MESSAGES {
        receive(&one);
    }
    finish(producer);
    responder.join().unwrap();
}

/// `ending.md`, "Ending a program whose work is done".
#[test]
fn a_program_and_its_peer_both_finish_if_the_responses_are_replies() {
    let cluster = Cluster::simulated(2);
    let (one, producer) = cluster.start(ONE);
    let responder = start_responder(&cluster, |request| request.reply(vec![0; 1_000]));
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
