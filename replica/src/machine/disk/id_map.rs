//! Keeps the request ids of a machine on disk in its database. They change in the transaction of their commands.

use std::sync::Arc;

use redb::{
    AccessGuard, ReadableTable, ReadableTableMetadata, StorageError, Table, TableDefinition,
    WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::encoding::{decode, encode};
use crate::machine::error::MachineError;
use crate::machine::requests::IdMap;
use crate::request_id::RequestId;
use crate::storage::Database;

/// A table from ids to encoded values.
pub(super) struct StoredIdMap<'tx> {
    table: Table<'tx, u128, &'static [u8]>,
    database: Arc<Database>,
}

type Value<'a> = AccessGuard<'a, &'static [u8]>;
type Row<'a> = (AccessGuard<'a, u128>, Value<'a>);

impl<'tx> StoredIdMap<'tx> {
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

impl<V: Serialize + DeserializeOwned> IdMap<V> for StoredIdMap<'_> {
    fn count(&self) -> Result<usize, MachineError> {
        let count = self.table.len().map_err(|error| failure(&self.database, error))?;
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }

    fn smallest(&self) -> Result<Option<RequestId>, MachineError> {
        let id = self.table.first().and_then(decode_id);
        id.map_err(|error| failure(&self.database, error))
    }

    fn greatest(&self) -> Result<Option<RequestId>, MachineError> {
        let id = self.table.last().and_then(decode_id);
        id.map_err(|error| failure(&self.database, error))
    }

    fn get(&self, id: RequestId) -> Result<Option<V>, MachineError> {
        let value = self.table.get(key(id)).and_then(decode_value);
        value.map_err(|error| failure(&self.database, error))
    }

    fn insert(&mut self, id: RequestId, value: V) -> Result<(), MachineError> {
        let mut bytes = Vec::new();
        encode(&value, &mut bytes);
        self.table.insert(key(id), &bytes[..]).map_err(|error| failure(&self.database, error))?;
        Ok(())
    }

    fn remove(&mut self, id: RequestId) -> Result<Option<V>, MachineError> {
        let value = self.table.remove(key(id)).and_then(decode_value);
        value.map_err(|error| failure(&self.database, error))
    }
}

/// The keys have the order of their ids.
fn key(id: RequestId) -> u128 {
    Uuid::from(id).as_u128()
}

fn decode_id(row: Option<Row<'_>>) -> Result<Option<RequestId>, StorageError> {
    let Some((key, _)) = row else { return Ok(None) };
    let id = RequestId::try_from(Uuid::from_u128(key.value())).map_err(|_| malformed())?;
    Ok(Some(id))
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
