//! The throughput and the latency of messages from an outbox to an inbox.

use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use raft_cluster::{Bytes, Envelope, Mailbox, Receiver, Sender, Server};

use crate::cluster::{TWO, start, start_pair};

/// The sizes of the messages, and their names.
const SIZES: [(usize, &str); 4] =
    [(8, "8 B"), (1 << 10, "1 KiB"), (64 << 10, "64 KiB"), (1 << 20, "1 MiB")];

/// Reports the messages and the bytes that arrive per second, summed over all peers.
pub fn throughput(criterion: &mut Criterion) {
    for (peers, name) in [(1, "broadcast to 1 peer"), (4, "broadcast to 4 peers")] {
        let servers = start(peers + 1);
        let ((sender, _), receivers) = servers.split_first().expect("there are servers");
        let inboxes: Vec<_> = receivers.iter().map(|(mailbox, _)| &mailbox.inbox).collect();
        let mut group = criterion.benchmark_group(name);
        for (size, name) in SIZES {
            let message = Bytes::from(vec![7; size]);
            let elements = u64::from(peers);
            let bytes = elements * size as u64;
            group.throughput(Throughput::ElementsAndBytes { elements, bytes });
            group.bench_function(format!("messages of {name}"), |bencher| {
                bencher.iter_custom(|count| broadcast(&sender.outbox, &inboxes, &message, count));
            });
        }
        group.finish();
    }
}

/// Measures the throughput of an outbox from `Server::outbox_to`. It is smaller than the mailbox's
/// outbox, which "broadcast to 1 peer" uses.
pub fn outbox_to(criterion: &mut Criterion) {
    let [(_one, server_one), (two, _server_two)] = start_pair();
    let outbox = server_one.outbox_to(TWO).expect("it is a peer");
    let mut group = criterion.benchmark_group("outbox_to");
    for (size, name) in SIZES {
        let message = Bytes::from(vec![7; size]);
        group.throughput(Throughput::ElementsAndBytes { elements: 1, bytes: size as u64 });
        group.bench_function(format!("messages of {name}"), |bencher| {
            bencher.iter_custom(|count| broadcast(&outbox, &[&two.inbox], &message, count));
        });
    }
    group.finish();
}

/// Broadcasts `count` messages, and returns how long it takes to read them from all `inboxes`.
fn broadcast(
    outbox: &Sender<Envelope>,
    inboxes: &[&Receiver<Envelope>],
    message: &Bytes,
    count: u64,
) -> Duration {
    let started = Instant::now();
    thread::scope(|scope| {
        for inbox in inboxes {
            scope.spawn(move || {
                for _ in 0..count {
                    inbox.recv().expect("it runs");
                }
            });
        }
        for _ in 0..count {
            outbox.send(Envelope::broadcast(message.clone())).expect("it runs");
        }
    });
    started.elapsed()
}

pub fn round_trip(criterion: &mut Criterion) {
    let [(one, _server_one), (two, _server_two)] = start_pair();
    // Answers until the inbox ends.
    thread::spawn(move || {
        for question in &two.inbox {
            let answer = question.reply(question.msg.clone());
            if two.outbox.send(answer).is_err() {
                break;
            }
        }
    });
    criterion.bench_function("round trip of a small message", |bencher| {
        bencher.iter(|| {
            one.outbox.send(Envelope::to(TWO, "ping")).expect("it runs");
            one.inbox.recv().expect("it runs")
        });
    });
}

/// Measures the time from `send` until `flush` has confirmed that message.
pub fn flush(criterion: &mut Criterion) {
    let [(one, server_one), (two, _server_two)] = start_pair();
    criterion.bench_function("flush of a small message", |bencher| {
        bencher.iter(|| {
            one.outbox.send(Envelope::to(TWO, "ping")).expect("it runs");
            server_one.flush(TWO, Duration::MAX).expect("nothing is lost");
            two.inbox.try_recv().expect("the message has arrived")
        });
    });
}

/// Returns how long `count` barriers take. In each, every server broadcasts one byte, and waits for
/// the bytes of all others.
fn pass_barriers(servers: &[(Mailbox, Server)], count: u64) -> Duration {
    let peers = servers.len() - 1;
    let started = Instant::now();
    thread::scope(|scope| {
        for (mailbox, _) in servers {
            scope.spawn(move || {
                for _ in 0..count {
                    mailbox.outbox.send(Envelope::broadcast("x")).expect("it runs");
                    for _ in 0..peers {
                        mailbox.inbox.recv().expect("it runs");
                    }
                }
            });
        }
    });
    started.elapsed()
}

/// Measures messages that travel alone, as votes and heartbeats do, and so gain nothing from
/// batching.
pub fn barrier(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("barrier");
    for total in [2, 5, 20] {
        let servers = start(total);
        group.bench_function(format!("{total} servers"), |bencher| {
            bencher.iter_custom(|count| pass_barriers(&servers, count));
        });
    }
    group.finish();
}
