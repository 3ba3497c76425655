//! The same counters in a database.

use std::collections::BTreeMap;

use raft_replica::redb::{self, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use raft_replica::{Bytes, DiskMachine, Entry, OnDisk};
use raft_service::DiskService;

use super::{Add, Added, Key, Query};

const SUMS: TableDefinition<i64, u64> = TableDefinition::new("sums");
const COUNTS: TableDefinition<u32, u32> = TableDefinition::new("counts");
const LAST_WRITTEN: TableDefinition<(), i64> = TableDefinition::new("last_written");
const PADDINGS: TableDefinition<u64, &[u8]> = TableDefinition::new("paddings");

/// How many paddings the database keeps. Each one replaces an earlier one, so redb reuses pages all the time.
const PADDING_SLOTS: u64 = 1_024;

pub struct DiskCounters;

impl DiskCounters {
    pub fn machine() -> OnDisk<Self> {
        OnDisk::new().table(SUMS).table(LAST_WRITTEN)
    }
}

impl DiskMachine for DiskCounters {
    type Command = (Add, Bytes);
    type Response = Added;

    fn apply(
        tx: &WriteTransaction,
        (add, padding): (Add, Bytes),
        entry: &Entry,
    ) -> Result<Added, redb::Error> {
        tx.open_table(PADDINGS)?.insert(entry.index % PADDING_SLOTS, &padding[..])?;
        tx.open_table(LAST_WRITTEN)?.insert((), add.key.0)?;

        let mut sums = tx.open_table(SUMS)?;
        let sum = add.add_to(sum_of(&sums, add.key)?);
        sums.insert(add.key.0, sum)?;

        let mut counts = tx.open_table(COUNTS)?;
        let count = counts.get(add.writer)?.map_or(0, |count| count.value()) + 1;
        counts.insert(add.writer, count)?;
        Ok(Added { sum, count })
    }
}

impl DiskService for DiskCounters {
    type Query = Query;
    type Answer = BTreeMap<Key, u64>;

    fn query(tx: &ReadTransaction, query: &Query) -> Result<Self::Answer, redb::Error> {
        let sums = tx.open_table(SUMS)?;
        let mut answer = BTreeMap::new();
        match query {
            Query::Sample(key) => {
                let table = tx.open_table(LAST_WRITTEN)?;
                let last_written = Key(table.get(())?.map_or(0, |key| key.value()));
                for key in key.sample(last_written) {
                    answer.insert(key, sum_of(&sums, key)?);
                }
            }
            Query::Sums => {
                for row in sums.iter()? {
                    let (key, sum) = row?;
                    answer.insert(Key(key.value()), sum.value());
                }
            }
        }
        Ok(answer)
    }
}

fn sum_of(sums: &impl ReadableTable<i64, u64>, key: Key) -> Result<u64, redb::Error> {
    Ok(sums.get(key.0)?.map_or(0, |sum| sum.value()))
}
