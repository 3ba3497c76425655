//! The replicated state: a set of counters. Each write adds its own amount to one of them.
//!
//! All writers use the same counter, and move to the next one every 10 ms. This keeps the history
//! of each counter short enough for an exhaustive check.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use raft_replica::{Bytes, Entry, StateMachine};
use raft_service::Service;
use serde::{Deserialize, Serialize};

/// How long the writers use one counter.
const KEY_NANOS: i64 = 10_000_000;

/// How many paddings the state keeps, so that a snapshot takes a few MiB.
const PADDINGS: usize = 4_096;

/// Identifies a counter.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Key(i64);

/// A write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Add {
    pub key: Key,
    /// The process or thread that proposed the write.
    pub writer: u32,
    /// Each writer numbers its writes from 1.
    pub number: u32,
}

/// The response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Added {
    pub sum: u64,
    /// How many writes of the writer are applied. This shows their order across counters.
    pub count: u32,
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Sample(Key),
    Sums,
}

#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub struct Counters {
    sums: BTreeMap<Key, u64>,
    counts: BTreeMap<u32, u32>,
    last_written: Key,
    paddings: VecDeque<Bytes>,
}

impl Key {
    /// Returns the counter for writes that begin at this time.
    pub fn at(nanos: i64) -> Self {
        Self(nanos / KEY_NANOS)
    }
}

impl Add {
    /// Returns the sum after this write. The amount is a hash, so no other writes give that sum.
    pub fn add_to(self, sum: u64) -> u64 {
        sum.wrapping_add(hash(&self))
    }
}

impl Counters {
    pub fn add(&mut self, add: Add) -> Added {
        let sum = self.sums.entry(add.key).or_default();
        let count = self.counts.entry(add.writer).or_default();
        *sum = add.add_to(*sum);
        *count += 1;
        self.last_written = add.key;
        Added { sum: *sum, count: *count }
    }

    /// Returns one counter, and the two where a stale copy most likely lacks a write.
    pub fn sample(&self, key: Key) -> BTreeMap<Key, u64> {
        let keys = [key, self.last_written, Key(self.last_written.0 + 1)];
        keys.map(|key| (key, self.sums.get(&key).copied().unwrap_or(0))).into()
    }

    pub fn sums(&self) -> BTreeMap<Key, u64> {
        self.sums.clone()
    }

    pub fn checksum(&self) -> u64 {
        hash(self)
    }
}

impl StateMachine for Counters {
    /// A write, and padding that varies its size.
    type Command = (Add, Bytes);
    type Response = Added;

    fn apply(&mut self, (add, padding): (Add, Bytes), _: &Entry) -> Added {
        self.paddings.push_back(padding);
        if self.paddings.len() > PADDINGS {
            self.paddings.pop_front();
        }
        self.add(add)
    }
}

impl Service for Counters {
    type Query = Query;
    type Answer = BTreeMap<Key, u64>;

    fn query(&self, query: &Query) -> Self::Answer {
        match query {
            Query::Sample(key) => self.sample(*key),
            Query::Sums => self.sums(),
        }
    }
}

fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
