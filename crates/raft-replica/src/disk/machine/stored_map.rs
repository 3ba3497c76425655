//! Stores the request ids of a state machine on disk in its database. An id is recorded in the same transaction that
//! applies its command, so a crash cannot keep one without the other.

use std::sync::Arc;

use redb::{
    AccessGuard, ReadableTable, ReadableTableMetadata, StorageError, Table, TableDefinition,
    WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::disk::adapter::Database;
use crate::encoding::{decode, encode};
use crate::machine::MachineError;
use crate::machine::requests::{ResponseKey, SortedMap};
use crate::request_id::RequestId;
use crate::timestamp::Timestamp;

/// A sorted map that is stored in a redb table. Keys are converted to `u128`, and values are serialized.
pub(super) struct StoredMap<'tx> {
    table: Table<'tx, u128, &'static [u8]>,
    database: Arc<Database>,
}

type Value<'a> = AccessGuard<'a, &'static [u8]>;
type Row<'a> = (AccessGuard<'a, u128>, Value<'a>);

impl<'tx> StoredMap<'tx> {
    /// Opens a table, or creates it.
    pub(super) fn open(
        database: Arc<Database>,
        tx: &'tx WriteTransaction,
        name: &'static str,
    ) -> Result<Self, MachineError> {
        let table = tx.open_table(TableDefinition::new(name));
        let table = table.map_err(|error| failure(&database, error))?;
        Ok(Self { table, database })
    }
}

impl<K: NumericKey, V: Serialize + DeserializeOwned> SortedMap<K, V> for StoredMap<'_> {
    fn count(&self) -> Result<usize, MachineError> {
        let count = self.table.len().map_err(|error| failure(&self.database, error))?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn smallest(&self) -> Result<Option<K>, MachineError> {
        let key = self.table.first().and_then(decode_key);
        key.map_err(|error| failure(&self.database, error))
    }

    fn greatest(&self) -> Result<Option<K>, MachineError> {
        let key = self.table.last().and_then(decode_key);
        key.map_err(|error| failure(&self.database, error))
    }

    fn get(&self, key: K) -> Result<Option<V>, MachineError> {
        let value = self.table.get(key.to_number()).and_then(decode_value);
        value.map_err(|error| failure(&self.database, error))
    }

    fn insert(&mut self, key: K, value: V) -> Result<(), MachineError> {
        let mut bytes = Vec::new();
        encode(&value, &mut bytes);
        self.table
            .insert(key.to_number(), &bytes[..])
            .map_err(|error| failure(&self.database, error))?;
        Ok(())
    }

    fn remove(&mut self, key: K) -> Result<Option<V>, MachineError> {
        let value = self.table.remove(key.to_number()).and_then(decode_value);
        value.map_err(|error| failure(&self.database, error))
    }
}

/// A key that can be converted to a `u128` and back. The numbers must sort in the same order as the keys.
trait NumericKey: Sized {
    fn to_number(self) -> u128;
    fn from_number(number: u128) -> Option<Self>;
}

impl NumericKey for RequestId {
    fn to_number(self) -> u128 {
        Uuid::from(self).as_u128()
    }

    fn from_number(number: u128) -> Option<Self> {
        Self::try_from(Uuid::from_u128(number)).ok()
    }
}

impl NumericKey for ResponseKey {
    fn to_number(self) -> u128 {
        u128::from(self.number) << u64::BITS | u128::from(self.time.0)
    }

    fn from_number(number: u128) -> Option<Self> {
        let high = u64::try_from(number >> u64::BITS).ok()?;
        let low = u64::try_from(number & u128::from(u64::MAX)).ok()?;
        Some(Self { number: high, time: Timestamp(low) })
    }
}

fn decode_key<K: NumericKey>(row: Option<Row<'_>>) -> Result<Option<K>, StorageError> {
    let Some((number, _)) = row else { return Ok(None) };
    K::from_number(number.value()).map(Some).ok_or_else(malformed)
}

fn decode_value<V: DeserializeOwned>(value: Option<Value<'_>>) -> Result<Option<V>, StorageError> {
    let Some(value) = value else { return Ok(None) };
    decode(&value.value().to_vec().into()).map(Some).map_err(|_| malformed())
}

fn malformed() -> StorageError {
    StorageError::Corrupted("the table of request ids has a malformed row".into())
}

fn failure(database: &Database, error: impl Into<redb::Error>) -> MachineError {
    MachineError::Database(database.explain(error))
}
