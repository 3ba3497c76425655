//! Stores the application's types in the rows of a table.

use std::any::type_name;
use std::marker::PhantomData;
use std::{fmt, io};

use redb::{TypeName, Value};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::machine::codec;

/// The value of a row, which holds any serde type as MessagePack with the names of its fields.
///
/// A [`DiskFeed`](crate::DiskFeed) stores its events in the same way. A later release can rename `T` or add an optional
/// field, because the table's type information says only `Encoded`, and does not name `T`. All servers must write the
/// same bytes, so `T` must not contain a `HashMap`. The [limits of the encoding](crate::StateMachine#encoding) apply,
/// but nothing checks them here: for example, `Some(None)` silently becomes `None`.
///
/// ```
/// use raft_replica::Encoded;
/// use raft_replica::redb::{self, ReadableTable, TableDefinition, WriteTransaction};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Account {
///     owner: String,
///     cents: u64,
/// }
///
/// const ACCOUNTS: TableDefinition<u64, Encoded<Account>> = TableDefinition::new("accounts");
///
/// fn rename(tx: &WriteTransaction, number: u64, owner: String) -> Result<(), redb::Error> {
///     let mut accounts = tx.open_table(ACCOUNTS)?;
///     let Some(row) = accounts.get(number)?.map(|row| row.value()) else { return Ok(()) };
///     let account = Account { owner, ..row.decode()? };
///     accounts.insert(number, Encoded::new(&account)?)?;
///     Ok(())
/// }
/// ```
pub struct Encoded<T> {
    /// The value in MessagePack. It is kept in encoded form because the conversions of redb's `Value` trait cannot
    /// return an error. They only copy these bytes, and `new` and `decode` do the work that can fail.
    bytes: Vec<u8>,
    value: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> Encoded<T> {
    /// Encodes a value.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be encoded, such as a `SystemTime` before 1970.
    pub fn new(value: &T) -> Result<Self, redb::Error> {
        let mut bytes = Vec::new();
        codec::append(value, &mut bytes)
            .map_err(|cause| invalid_data("encode", type_name::<T>(), &cause))?;
        Ok(Self { bytes, value: PhantomData })
    }

    /// Decodes the value.
    ///
    /// # Errors
    ///
    /// Fails if the row was written with an incompatible type.
    pub fn decode(&self) -> Result<T, redb::Error> {
        let mut from = rmp_serde::Deserializer::from_read_ref(&self.bytes).with_human_readable();
        T::deserialize(&mut from).map_err(|cause| invalid_data("decode", type_name::<T>(), &cause))
    }
}

impl<T> Value for Encoded<T> {
    type SelfType<'a>
        = Self
    where
        Self: 'a;

    type AsBytes<'a>
        = &'a [u8]
    where
        Self: 'a;

    fn fixed_width() -> Option<usize> {
        None
    }

    fn from_bytes<'a>(data: &'a [u8]) -> Self
    where
        Self: 'a,
    {
        Self { bytes: data.to_vec(), value: PhantomData }
    }

    fn as_bytes<'a, 'b: 'a>(value: &'a Self) -> &'a [u8]
    where
        Self: 'b,
    {
        &value.bytes
    }

    fn type_name() -> TypeName {
        TypeName::new("raft_replica::Encoded")
    }
}

/// Shows the encoded bytes instead of the decoded value. `DiskSimulation` compares rows by their `Debug` output, and
/// that output must stay the same when a later release of the application changes `T`.
impl<T> fmt::Debug for Encoded<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Encoded(\"{}\")", self.bytes.escape_ascii())
    }
}

fn invalid_data(verb: &str, type_name: &str, cause: &dyn fmt::Display) -> redb::Error {
    let message = format!("cannot {verb} a row of the type `{type_name}`: {cause}");
    io::Error::new(io::ErrorKind::InvalidData, message).into()
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableTable, TableDefinition};
    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize)]
    struct Old {
        name: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        age: Option<u8>,
        name: String,
    }

    fn people<T>() -> TableDefinition<'static, u8, Encoded<T>> {
        TableDefinition::new("people")
    }

    #[test]
    fn a_later_type_reads_an_old_row_and_an_incompatible_one_fails() -> Result<(), redb::Error> {
        let database = Database::builder().create_with_backend(InMemoryBackend::new())?;
        let tx = database.begin_write()?;
        tx.open_table(people())?.insert(1, Encoded::new(&Old { name: "Ada".to_owned() })?)?;

        let row = tx.open_table(people::<New>())?.get(1)?.unwrap().value();
        assert_eq!(row.decode()?, New { age: None, name: "Ada".to_owned() });
        assert_eq!(format!("{row:?}"), r#"Encoded("\x81\xa4name\xa3Ada")"#);

        let row = tx.open_table(people::<u64>())?.get(1)?.unwrap().value();
        let error = row.decode().unwrap_err().to_string();
        assert!(error.contains("cannot decode a row of the type `u64`"), "{error}");
        Ok(())
    }
}
