//! Notices when the copies of a state machine differ.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::machine::{Entry, Snapshot, StateMachine};

/// The entries that any copy has applied, with their responses.
#[derive(Clone, Debug, Default)]
pub(super) struct Record(Arc<Mutex<BTreeMap<u64, (Entry, Bytes)>>>);

/// A state machine whose responses are compared with those of the other copies.
#[derive(Debug)]
pub(super) struct Recorded<M> {
    pub(super) machine: M,
    record: Record,
}

impl<M> Recorded<M> {
    pub(super) fn new(machine: M, record: &Record) -> Self {
        Self { machine, record: record.clone() }
    }
}

impl Record {
    fn compare(&self, entry: &Entry, response: &Bytes) {
        let mut record = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let first = record.entry(entry.index).or_insert_with(|| (entry.clone(), response.clone()));
        assert_eq!(first.0, *entry, "two servers have applied different entries at one index");
        assert_eq!(
            first.1, *response,
            "two servers respond differently to {entry:?}: `apply` is not deterministic, or the snapshot lacks a part of the state"
        );
    }
}

impl<M: StateMachine> StateMachine for Recorded<M> {
    fn apply(&mut self, entry: &Entry) -> Bytes {
        let response = self.machine.apply(entry);
        self.record.compare(entry, &response);
        response
    }

    fn snapshot(&self) -> Snapshot {
        self.machine.snapshot()
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        self.machine.restore(file)
    }
}
