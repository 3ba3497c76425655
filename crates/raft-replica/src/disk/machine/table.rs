//! Erases the key and value types of the tables that an application declares, so that one list can hold them all.

use redb::{
    Key, MultimapTableDefinition, MultimapTableHandle, ReadTransaction, ReadableMultimapTable,
    ReadableTable, TableDefinition, TableError, TableHandle, Value, WriteTransaction,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) trait Table: Send + Sync {
    fn table_name(&self) -> &str;

    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError>;

    /// Returns a checksum of the bytes of all rows.
    fn checksum(&self, tx: &ReadTransaction) -> Result<u64, redb::Error>;

    /// Appends one line of text to `lines` for each row of the table.
    #[cfg(feature = "testing")]
    fn describe(&self, tx: &ReadTransaction, lines: &mut Vec<String>) -> Result<(), redb::Error>;
}

impl<K: Key + Send + Sync, V: Value + Send + Sync> Table for TableDefinition<'static, K, V> {
    fn table_name(&self) -> &str {
        self.name()
    }

    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError> {
        tx.open_table(*self).map(drop)
    }

    fn checksum(&self, tx: &ReadTransaction) -> Result<u64, redb::Error> {
        let mut checksum = 0;
        for row in tx.open_table(*self)?.iter()? {
            let (key, value) = row?;
            checksum = add_row::<K, V>(checksum, &key.value(), &value.value());
        }
        Ok(checksum)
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
    fn table_name(&self) -> &str {
        self.name()
    }

    fn create(&self, tx: &WriteTransaction) -> Result<(), TableError> {
        tx.open_multimap_table(*self).map(drop)
    }

    fn checksum(&self, tx: &ReadTransaction) -> Result<u64, redb::Error> {
        let mut checksum = 0;
        for row in tx.open_multimap_table(*self)?.iter()? {
            let (key, values) = row?;
            for value in values {
                checksum = add_row::<K, V>(checksum, &key.value(), &value?.value());
            }
        }
        Ok(checksum)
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

fn add_row<K: Value, V: Value>(
    checksum: u64,
    key: &K::SelfType<'_>,
    value: &V::SelfType<'_>,
) -> u64 {
    let with_key = xxh3_64_with_seed(K::as_bytes(key).as_ref(), checksum);
    xxh3_64_with_seed(V::as_bytes(value).as_ref(), with_key)
}
