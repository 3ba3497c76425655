//! What a `Job` costs on top of a `Server`.

use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use raft_cluster::{Bytes, Config, Envelope, Job, Mailbox, Pid};

use crate::cluster::{ONE, TWO, start_pair};

/// Measures what the additional thread and the credits of a `Job` cost, with messages of 64 B.
pub fn beside_server(criterion: &mut Criterion) {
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

/// Passes the mailbox of server 1 to `measure`, while server 2 answers.
fn between_servers(measure: impl FnOnce(&Mailbox)) {
    let [(one, _server_one), (two, server_two)] = start_pair();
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
