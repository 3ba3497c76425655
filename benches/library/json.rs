//! Messages and calls that carry the application's own types as JSON.

use std::hint::black_box;

use criterion::{Criterion, Throughput};
use harness::BOUND;
use raft_cluster::{Asker, Envelope};
use serde::{Deserialize, Serialize};

use crate::calls::with_service;
use crate::cluster::TWO;

/// How many records a message holds, and the name of that size.
const SIZES: [(u32, &str); 2] = [(1, "1 record"), (1_000, "1,000 records")];

#[derive(Serialize, Deserialize)]
struct Record {
    id: u32,
    name: String,
    price: f64,
}

/// Measures both conversions, without sending the envelope.
pub fn encode_and_parse(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("JSON");
    for (count, name) in SIZES {
        let records = records(count);
        let envelope = encode(&records);
        group.throughput(Throughput::Bytes(envelope.msg.len() as u64));
        group.bench_function(format!("encode {name}"), |bencher| {
            bencher.iter(|| encode(black_box(&records)));
        });
        group.bench_function(format!("parse {name}"), |bencher| {
            bencher.iter(|| parse(black_box(&envelope)));
        });
    }
    group.finish();
}

/// Measures calls in which both servers encode and parse the records.
pub fn ask(criterion: &mut Criterion) {
    let echo = |service: &Asker, question: &Envelope| {
        service.answer_json(question, &parse(question)).expect("the answer fits");
    };
    with_service(echo, |asker| {
        let mut group = criterion.benchmark_group("ask_json");
        for (count, name) in SIZES {
            let question = records(count);
            let call = || asker.ask_json::<Vec<Record>>(TWO, &question, BOUND).expect("it answers");
            group.bench_function(format!("{name} each way"), |bencher| bencher.iter(call));
        }
        group.finish();
    });
}

fn records(count: u32) -> Vec<Record> {
    // Most sevenths need all the digits of an `f64`.
    let record = |id| Record { id, name: format!("item {id}"), price: f64::from(id) / 7.0 };
    (1..=count).map(record).collect()
}

fn encode(records: &[Record]) -> Envelope {
    Envelope::json(TWO, records).expect("JSON can represent records")
}

fn parse(envelope: &Envelope) -> Vec<Record> {
    envelope.parse_json().expect("the message holds records")
}
