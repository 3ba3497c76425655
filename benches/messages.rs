//! Measures throughput and latency over TCP on loopback: `cargo bench`.
//!
//! Criterion compares the results with the previous run. `lab/` compares them with raw libzmq.

use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use raft_cluster::{Bytes, Config, Envelope, Event, Job, Mailbox, Pid, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

/// Starts servers, and waits until all of them are connected.
fn start(total: u16) -> Vec<(Mailbox, Server)> {
    let config = Config::local(total);
    let start = |pid: &Pid| Server::start(&config, *pid);
    let servers: Vec<_> = config.pids().iter().map(|pid| start(pid).expect("it starts")).collect();
    for (_, server) in &servers {
        let mut absent = total - 1;
        while absent > 0 {
            let event = server.events().recv().expect("it runs");
            if matches!(event, Event::Up { .. }) {
                absent -= 1;
            }
        }
    }
    servers
}

/// Broadcasts `count` messages from server 1. Returns how long it takes for all other servers to
/// receive them.
fn broadcast(servers: &[(Mailbox, Server)], message: &Bytes, count: u64) -> Duration {
    let ((sender, _), receivers) = servers.split_first().expect("there are servers");
    let started = Instant::now();
    thread::scope(|scope| {
        for (mailbox, _) in receivers {
            scope.spawn(move || {
                for _ in 0..count {
                    mailbox.inbox.recv().expect("it runs");
                }
            });
        }
        for _ in 0..count {
            sender.outbox.send(Envelope::broadcast(message.clone())).expect("it runs");
        }
    });
    started.elapsed()
}

/// The sizes of the messages, and their names.
const SIZES: [(usize, &str); 4] =
    [(8, "8 B"), (1 << 10, "1 KiB"), (64 << 10, "64 KiB"), (1 << 20, "1 MiB")];

/// Reports the messages and the bytes that arrive per second, summed over all peers.
fn throughput(criterion: &mut Criterion) {
    for (peers, name) in [(1, "broadcast to 1 peer"), (4, "broadcast to 4 peers")] {
        let servers = start(peers + 1);
        let mut group = criterion.benchmark_group(name);
        for (size, name) in SIZES {
            let message = Bytes::from(vec![7; size]);
            let elements = u64::from(peers);
            let bytes = elements * size as u64;
            group.throughput(Throughput::ElementsAndBytes { elements, bytes });
            group.bench_function(format!("messages of {name}"), |bencher| {
                bencher.iter_custom(|count| broadcast(&servers, &message, count));
            });
        }
        group.finish();
    }
}

fn round_trip(criterion: &mut Criterion) {
    let [(one, _server_one), (two, _server_two)] = start(2).try_into().expect("there are two");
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
fn flush(criterion: &mut Criterion) {
    let [(one, server_one), (two, _server_two)] = start(2).try_into().expect("there are two");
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
fn barrier(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("barrier");
    for total in [2, 5, 20] {
        let servers = start(total);
        group.bench_function(format!("{total} servers"), |bencher| {
            bencher.iter_custom(|count| pass_barriers(&servers, count));
        });
    }
    group.finish();
}

/// Passes the mailbox of server 1 to `measure`, while server 2 answers.
fn between_servers(measure: impl FnOnce(&Mailbox)) {
    let [(one, _server_one), (two, server_two)] = start(2).try_into().expect("there are two");
    thread::scope(|scope| {
        scope.spawn(|| answer_marked(&two));
        measure(&one);
        server_two.drain(Duration::MAX); // ends the thread above
    });
}

/// Works like [`between_servers`], but the two servers run a job.
fn within_a_job(measure: impl FnOnce(&Mailbox)) {
    let config = Config::local(2);
    thread::scope(|scope| {
        scope.spawn(|| run_job(&config, TWO, ONE, answer_marked));
        run_job(&config, ONE, TWO, measure);
    });
}

fn run_job(config: &Config, pid: Pid, source: Pid, work: impl FnOnce(&Mailbox)) {
    let result = Job::new(config, pid, [source]).run(|mailbox| {
        work(&mailbox);
        Ok(())
    });
    result.expect("it succeeds");
}

/// Answers each message with the id 1.
fn answer_marked(mailbox: &Mailbox) {
    for envelope in &mailbox.inbox {
        if envelope.msg_id == 1 {
            mailbox.outbox.send(Envelope::to(ONE, envelope.msg)).expect("it runs");
        }
    }
}

/// Sends `count` messages, and waits for the answer to the last one.
fn send_and_await(mailbox: &Mailbox, message: &Bytes, count: u64) -> Duration {
    let started = Instant::now();
    for left in (1..=count).rev() {
        let envelope = Envelope::to(TWO, message.clone()).with_id((left == 1).into());
        mailbox.outbox.send(envelope).expect("it runs");
    }
    mailbox.inbox.recv().expect("it runs");
    started.elapsed()
}

/// Measures what the additional thread and the credits of a `Job` cost, with messages of 64 B.
fn job(criterion: &mut Criterion) {
    let message = Bytes::from(vec![7; 64]);
    let mut group = criterion.benchmark_group("Job beside Server");
    group.throughput(Throughput::Elements(1));
    let mut measure = |name: &str, mailbox: &Mailbox| {
        group.bench_function(format!("throughput of {name}"), |bencher| {
            bencher.iter_custom(|count| send_and_await(mailbox, &message, count));
        });
        group.bench_function(format!("round trip of {name}"), |bencher| {
            bencher.iter(|| send_and_await(mailbox, &message, 1));
        });
    };
    between_servers(|mailbox| measure("Server", mailbox));
    within_a_job(|mailbox| measure("Job", mailbox));
    group.finish();
}

/// Configures short runs, so that they can be repeated after each change.
fn short() -> Criterion {
    let criterion = Criterion::default().sample_size(10);
    criterion.warm_up_time(Duration::from_millis(500)).measurement_time(Duration::from_secs(2))
}

criterion_group! {
    name = benches;
    config = short();
    targets = throughput, round_trip, flush, barrier, job
}
criterion_main!(benches);
