//! A feed in a table.
//!
//! The first row is the floor, and has an empty value. Each further row is an event. A cursor is therefore valid exactly
//! if the table has it as a key. Before the first event, the table is empty.

use std::marker::PhantomData;
use std::ops::Bound::{Excluded, Unbounded};
use std::{fmt, io};

use redb::{
    ReadTransaction, ReadableTable, ReadableTableMetadata, Table, TableDefinition, TableHandle,
    WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DiskMachine, OnDisk};
use crate::machine::{Entry, EventId, Gone};

/// The parts of an [`EventId`].
type EventKey = (u64, u32, u64);

/// The value of the first row.
const FLOOR: &[u8] = &[];

/// Events with their ids, oldest first.
type EventPage<T> = Vec<(EventId, T)>;

/// A [`Feed`](crate::Feed) in a table of a [`DiskMachine`]. It has the same ids, and the same rules for
/// [cursors](crate::Feed#cursors).
///
/// Like a [`TableDefinition`], it is only a name. Declare it with [`OnDisk::feed`]. The events are MessagePack with the
/// names of their fields.
///
/// ```
/// use raft_replica::redb::{self, WriteTransaction};
/// use raft_replica::{Config, DiskFeed, DiskMachine, Entry, EventId, OnDisk, Pid, Replica};
///
/// const LOGINS: DiskFeed<String> = DiskFeed::new("logins");
///
/// struct Audit;
///
/// impl DiskMachine for Audit {
///     type Command = String;
///     type Response = EventId;
///
///     fn apply(tx: &WriteTransaction, user: String, entry: &Entry) -> Result<EventId, redb::Error> {
///         let id = LOGINS.push(tx, entry, &user)?;
///         LOGINS.keep_last(tx, 1_000_000)?;
///         Ok(id)
///     }
/// }
///
/// # let temporary = tempfile::tempdir()?;
/// # let directory = temporary.path().join("data");
/// let machine = OnDisk::<Audit>::new().feed(LOGINS);
/// let replica = Replica::start(&Config::local(1), Pid::new(1), directory, machine)?;
/// let id = replica.propose("Ada".to_owned())?;
///
/// let page = replica.read(|tx| LOGINS.after(tx, EventId::START, 500))??;
/// assert_eq!(page, Ok(vec![(id, "Ada".to_owned())]));
/// # Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
/// ```
pub struct DiskFeed<T> {
    table: TableDefinition<'static, EventKey, &'static [u8]>,
    event: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> DiskFeed<T> {
    /// Names the table of a feed.
    ///
    /// # Panics
    ///
    /// Panics if the name is empty.
    pub const fn new(name: &'static str) -> Self {
        Self { table: TableDefinition::new(name), event: PhantomData }
    }

    /// Appends an event, and returns its id. Pass the entry that `apply` or `on_deadline` has received.
    ///
    /// # Errors
    ///
    /// Fails if the database does, or if the event cannot be encoded, such as a `SystemTime` before 1970.
    pub fn push(
        self,
        tx: &WriteTransaction,
        entry: &Entry,
        event: &T,
    ) -> Result<EventId, redb::Error> {
        let event = rmp_serde::to_vec_named(event).map_err(|cause| self.invalid_event(cause))?;
        let mut table = tx.open_table(self.table)?;
        if table.is_empty()? {
            table.insert(key(EventId::START), FLOOR)?;
        }
        let id = last_id(&table)?.next(entry);
        table.insert(key(id), &event[..])?;
        Ok(id)
    }

    /// Drops the oldest events until at most `count` remain.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn keep_last(self, tx: &WriteTransaction, count: usize) -> Result<(), redb::Error> {
        let mut table = tx.open_table(self.table)?;
        while table.len()?.saturating_sub(1) > count as u64 {
            drop_oldest(&mut table)?;
        }
        Ok(())
    }

    /// Drops an event and all earlier ones. An unknown id changes nothing, so a late acknowledgement is harmless.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn drop_through(self, tx: &WriteTransaction, id: EventId) -> Result<(), redb::Error> {
        let mut table = tx.open_table(self.table)?;
        if table.get(key(id))?.is_none() {
            return Ok(());
        }
        while first_id(&table)? < id {
            drop_oldest(&mut table)?;
        }
        Ok(())
    }

    /// Returns up to `limit` events that follow a cursor, oldest first, or else [`Gone`].
    ///
    /// # Errors
    ///
    /// Fails if the database does, or if an event cannot be decoded.
    pub fn after(
        self,
        tx: &ReadTransaction,
        cursor: EventId,
        limit: usize,
    ) -> Result<Result<EventPage<T>, Gone>, redb::Error> {
        let table = tx.open_table(self.table)?;
        if cursor != first_id(&table)? && table.get(key(cursor))?.is_none() {
            return Ok(Err(Gone));
        }
        let mut page = Vec::new();
        for row in table.range((Excluded(key(cursor)), Unbounded))?.take(limit) {
            let (key, event) = row?;
            let event = rmp_serde::from_slice(event.value());
            page.push((id(key.value()), event.map_err(|cause| self.invalid_event(cause))?));
        }
        Ok(Ok(page))
    }

    /// Returns the cursor before the oldest event: the id of the last dropped one, or else [`EventId::START`].
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn floor(self, tx: &ReadTransaction) -> Result<EventId, redb::Error> {
        first_id(&tx.open_table(self.table)?)
    }

    /// Returns the cursor from which a reader gets only future events.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn last(self, tx: &ReadTransaction) -> Result<EventId, redb::Error> {
        last_id(&tx.open_table(self.table)?)
    }

    fn invalid_event(self, cause: impl fmt::Display) -> io::Error {
        let message = format!("an event of the feed `{}` is invalid: {cause}", self.table.name());
        io::Error::new(io::ErrorKind::InvalidData, message)
    }
}

impl<D: DiskMachine> OnDisk<D> {
    /// Creates the table of a feed if it is missing, as [`table`](Self::table) does.
    pub fn feed<T>(self, feed: DiskFeed<T>) -> Self {
        self.table(feed.table)
    }
}

impl<T> Clone for DiskFeed<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for DiskFeed<T> {}

impl<T> fmt::Debug for DiskFeed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DiskFeed").field(&self.table.name()).finish()
    }
}

/// Makes the oldest event the floor. The table must have an event.
fn drop_oldest(table: &mut Table<'_, EventKey, &'static [u8]>) -> Result<(), redb::Error> {
    table.pop_first()?;
    let oldest = first_id(table)?;
    table.insert(key(oldest), FLOOR)?;
    Ok(())
}

fn first_id(table: &impl ReadableTable<EventKey, &'static [u8]>) -> Result<EventId, redb::Error> {
    Ok(table.first()?.map_or(EventId::START, |(key, _)| id(key.value())))
}

fn last_id(table: &impl ReadableTable<EventKey, &'static [u8]>) -> Result<EventId, redb::Error> {
    Ok(table.last()?.map_or(EventId::START, |(key, _)| id(key.value())))
}

fn key(id: EventId) -> EventKey {
    (id.index, id.number, id.seed)
}

fn id((index, number, seed): EventKey) -> EventId {
    EventId { index, number, seed }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableDatabase};

    use super::*;
    use crate::machine::Feed;

    const ON_DISK: DiskFeed<u8> = DiskFeed::new("events");

    #[test]
    fn a_feed_on_disk_behaves_as_one_in_memory() -> Result<(), redb::Error> {
        let database = Database::builder().create_with_backend(InMemoryBackend::new())?;
        let mut random = fastrand::Rng::with_seed(1);
        let mut in_memory = Feed::default();
        let mut entry = Entry::default();
        let mut cursors = vec![EventId::START];
        for step in 0..100 {
            entry.index += random.u64(..2);
            entry.seed = random.u64(..);
            let recent = &cursors[cursors.len().saturating_sub(12)..];
            let tx = database.begin_write()?;
            // The first step leaves the table empty.
            match if step == 0 { 0 } else { random.u8(..8) } {
                0 => {
                    let count = random.usize(..4);
                    in_memory.keep_last(count);
                    ON_DISK.keep_last(&tx, count)?;
                }
                1 => {
                    let id = *random.choice(recent).unwrap();
                    in_memory.drop_through(id);
                    ON_DISK.drop_through(&tx, id)?;
                }
                _ => {
                    let id = in_memory.push(&entry, step);
                    assert_eq!(ON_DISK.push(&tx, &entry, &step)?, id);
                    cursors.extend([id, EventId { seed: !id.seed, ..id }]);
                }
            }
            tx.commit()?;

            let tx = database.begin_read()?;
            assert_eq!(ON_DISK.floor(&tx)?, in_memory.floor());
            assert_eq!(ON_DISK.last(&tx)?, in_memory.last());
            for &cursor in cursors.iter().rev().take(16) {
                assert_eq!(ON_DISK.after(&tx, cursor, 3)?, in_memory.after(cursor, 3));
            }
        }
        Ok(())
    }
}
