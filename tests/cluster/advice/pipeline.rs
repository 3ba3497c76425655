//! `calls.md`, "A pipeline that survives crashes".

use std::thread;

use harness::{BOUND, poll};

use crate::support::{Cluster, ONE, TWO, receive};

const BATCH: usize = 10;

/// The receiver's database, which survives a crash. Each method is a transaction.
#[derive(Default)]
struct Store {
    next_offset: usize,
    records: Vec<u32>,
    repeats: usize,
}

impl Store {
    fn commit(&mut self, (offset, batch): (usize, Vec<u32>)) {
        if offset < self.next_offset {
            self.repeats += 1;
            return;
        }
        self.next_offset = offset + batch.len();
        self.records.extend(batch);
    }
}

/// Runs one process of the sender, which crashes after this many batches.
fn send(cluster: &Cluster, source: &[u32], batches: usize) {
    let (_mailbox, server) = cluster.start(ONE);
    for (number, batch) in source.chunks(BATCH).take(batches).enumerate() {
        let ask = || server.asker().ask_json::<()>(TWO, &(number * BATCH, batch), BOUND);
        poll("the batch to be committed", ask, Result::is_ok).unwrap();
    }
    server.abort();
}

#[test]
fn each_record_is_stored_once_although_both_sides_crash() {
    let cluster = Cluster::simulated(2);
    let source = Vec::from_iter(0..100);
    let mut store = Store::default();
    thread::scope(|scope| {
        let sender = scope.spawn(|| {
            send(&cluster, &source, 4);
            send(&cluster, &source, usize::MAX);
        });
        let (mailbox, receiver) = cluster.start(TWO);
        receive(&mailbox);
        receiver.abort(); // before the commit

        let (mailbox, receiver) = cluster.start(TWO);
        store.commit(receive(&mailbox).parse_json().unwrap());
        receiver.abort(); // between the commit and the answer

        let (mailbox, receiver) = cluster.start(TWO);
        while store.next_offset < source.len() {
            let question = receive(&mailbox);
            store.commit(question.parse_json().unwrap());
            receiver.asker().answer_json(&question, &()).unwrap();
        }
        sender.join().unwrap();
        receiver.abort();
    });
    assert_eq!(store.records, source);
    assert!(store.repeats >= 5, "{}", store.repeats);
}
