//! Hides the types of the tables that an application declares.

use redb::{Key, MultimapTableDefinition, TableDefinition, TableError, Value, WriteTransaction};
#[cfg(feature = "testing")]
use redb::{
    MultimapTableHandle, ReadTransaction, ReadableMultimapTable, ReadableTable, TableHandle,
};

pub(super) trait Table: Send + Sync {
    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError>;

    /// Adds a line for each row.
    #[cfg(feature = "testing")]
    fn describe(&self, tx: &ReadTransaction, lines: &mut Vec<String>) -> Result<(), redb::Error>;
}

impl<K: Key + Send + Sync, V: Value + Send + Sync> Table for TableDefinition<'static, K, V> {
    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError> {
        tx.open_table(*self).map(drop)
    }

    #[cfg(feature = "testing")]
    fn describe(&self, tx: &ReadTransaction, lines: &mut Vec<String>) -> Result<(), redb::Error> {
        for row in tx.open_table(*self)?.iter()? {
            let (key, value) = row?;
            lines.push(format!("{}[{:?}] = {:?}", self.name(), key.value(), value.value()));
        }
        Ok(())
    }
}

impl<K: Key + Send + Sync, V: Key + Send + Sync> Table for MultimapTableDefinition<'static, K, V> {
    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError> {
        tx.open_multimap_table(*self).map(drop)
    }

    #[cfg(feature = "testing")]
    fn describe(&self, tx: &ReadTransaction, lines: &mut Vec<String>) -> Result<(), redb::Error> {
        for row in tx.open_multimap_table(*self)?.iter()? {
            let (key, values) = row?;
            for value in values {
                lines.push(format!("{}[{:?}] has {:?}", self.name(), key.value(), value?.value()));
            }
        }
        Ok(())
    }
}
