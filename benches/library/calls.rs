//! Questions and answers.

use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput};
use harness::BOUND;
use raft_cluster::{Asker, Bytes, Envelope};

use crate::cluster::{TWO, start_pair};

/// Measures calls whose answer is as large as the question. With several callers, the reported time
/// is the interval between two answers, not the latency of a call.
pub fn ask(criterion: &mut Criterion) {
    let echo = |service: &Asker, question: &Envelope| {
        service.answer(question, question.msg.clone()).expect("the answer fits");
    };
    with_service(echo, |asker| {
        let mut group = criterion.benchmark_group("ask");
        for (size, size_name) in [(16, "16 B"), (1 << 20, "1 MiB")] {
            let question = Bytes::from(vec![7; size]);
            group.throughput(Throughput::ElementsAndBytes { elements: 1, bytes: 2 * size as u64 });
            for (callers, name) in [(1, "1 caller"), (16, "16 callers")] {
                group.bench_function(format!("{name}, {size_name} each way"), |bencher| {
                    bencher.iter_custom(|count| share_calls(asker, &question, callers, count));
                });
            }
        }
        group.finish();
    });
}

/// Passes an asker of server 1 to `measure`, while server 2 passes each question to `answer`.
pub fn with_service(answer: impl Fn(&Asker, &Envelope) + Sync, measure: impl FnOnce(&Asker)) {
    let [(_one, client), (two, service)] = start_pair();
    let service_asker = service.asker();
    thread::scope(|scope| {
        scope.spawn(|| {
            for question in &two.inbox {
                answer(&service_asker, &question);
            }
        });
        measure(&client.asker());
        service.drain(Duration::MAX); // ends the thread above
    });
}

/// Returns how long `callers` threads take for `count` calls in all.
fn share_calls(asker: &Asker, question: &Bytes, callers: usize, count: u64) -> Duration {
    let begun = AtomicU64::new(0);
    let ready = Barrier::new(callers + 1);
    let started = thread::scope(|scope| {
        for _ in 0..callers {
            scope.spawn(|| {
                ready.wait();
                while begun.fetch_add(1, Ordering::Relaxed) < count {
                    let answer = asker.ask(TWO, question.clone(), BOUND).expect("it answers");
                    assert_eq!(answer.msg.len(), question.len());
                }
            });
        }
        let started = Instant::now();
        ready.wait();
        started
    });
    started.elapsed()
}
