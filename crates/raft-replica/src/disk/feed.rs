//! Stores a feed of events in a redb table.
//!
//! The first row is the *floor*: the cursor just before the oldest remaining event. Its value is empty. Each further
//! row is an event. A cursor is therefore valid exactly if it is a key in the table. The exception is a feed that has
//! never had an event: its table is empty, and its only valid cursor is `EventId::START`.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use redb::{
    ReadTransaction, ReadableTable, ReadableTableMetadata, Table, TableDefinition, TableHandle,
    Value, WriteTransaction,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{DiskMachine, Encoded, OnDisk};
use crate::machine::{CursorGone, Entry, EventId};

/// An [`EventId`] as the key of a row: its index, its number and its tag.
type EventKey = (u64, u32, u64);

type FeedTable = TableDefinition<'static, EventKey, &'static [u8]>;

type KeyRange = (Bound<EventKey>, Bound<EventKey>);

const ALL: KeyRange = (Unbounded, Unbounded);

/// The value of the floor row, which is the first row of the table and holds no event.
const FLOOR: &[u8] = &[];

/// Events with their ids, oldest first.
type EventPage<T> = Vec<(EventId, T)>;

/// A [`Feed`](crate::Feed) in a table of a [`DiskMachine`], with the same methods, ids and rules for
/// [cursors](crate::Feed#cursors).
///
/// Like a [`TableDefinition`], a `DiskFeed` only names a table and holds no data, so it can be a constant. Declare it
/// with [`OnDisk::feed`]. The events are [`Encoded`].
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
/// let id = replica.propose(&"Ada".to_owned())?;
///
/// let page = replica.read(|tx| LOGINS.after(tx, EventId::START, 500))??;
/// assert_eq!(page, Ok(vec![(id, "Ada".to_owned())]));
/// # Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
/// ```
pub struct DiskFeed<T> {
    table: FeedTable,
    event: PhantomData<fn() -> T>,
}

impl<T: Serialize + DeserializeOwned> DiskFeed<T> {
    /// Returns a feed that is stored in the table with this name.
    ///
    /// # Panics
    ///
    /// Panics if the name is empty.
    pub const fn new(name: &'static str) -> Self {
        Self { table: TableDefinition::new(name), event: PhantomData }
    }

    /// Appends an event, and returns its id. Pass the entry that `apply` or `on_deadline` received.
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
        push(tx, self.table, entry, Encoded::as_bytes(&Encoded::new(event)?))
    }

    /// Drops the oldest events until at most `count` remain.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn keep_last(self, tx: &WriteTransaction, count: usize) -> Result<(), redb::Error> {
        keep_last(tx, self.table, count)
    }

    /// Drops an event and all earlier ones. An unknown id changes nothing, so a late acknowledgement is harmless.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn drop_through(self, tx: &WriteTransaction, id: EventId) -> Result<(), redb::Error> {
        drop_through(tx, self.table, id)
    }

    /// Returns up to `limit` events that follow a cursor, oldest first, or else [`CursorGone`].
    ///
    /// # Errors
    ///
    /// Fails if the database does, or if an event cannot be decoded.
    pub fn after(
        self,
        tx: &dyn AnyTransaction,
        cursor: EventId,
        limit: usize,
    ) -> Result<Result<EventPage<T>, CursorGone>, redb::Error> {
        let range = (Included(key(cursor)), Unbounded);
        let rows = tx.rows(self.table, range, ScanOrder::OldestFirst, limit.saturating_add(1))?;
        if cursor != id_of_first(&rows) {
            return Ok(Err(CursorGone));
        }
        rows.iter().skip(1).map(FeedRow::decode).collect::<Result<_, _>>().map(Ok)
    }

    /// Returns the cursor before the oldest event: the id of the last dropped one, or else [`EventId::START`].
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn floor(self, tx: &dyn AnyTransaction) -> Result<EventId, redb::Error> {
        Ok(id_of_first(&tx.rows(self.table, ALL, ScanOrder::OldestFirst, 1)?))
    }

    /// Returns the cursor from which a reader gets only future events.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn last(self, tx: &dyn AnyTransaction) -> Result<EventId, redb::Error> {
        Ok(id_of_first(&tx.rows(self.table, ALL, ScanOrder::NewestFirst, 1)?))
    }

    /// Returns the events, oldest first. An item is an error if the database fails, or if its event cannot be decoded.
    pub fn iter(
        self,
        tx: &dyn AnyTransaction,
    ) -> impl DoubleEndedIterator<Item = Result<(EventId, T), redb::Error>> {
        let rows = EventRows { tx, table: self.table, remaining: Some(ALL) };
        rows.map(|row| row?.decode())
    }

    /// Returns the number of events.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn len(self, tx: &dyn AnyTransaction) -> Result<usize, redb::Error> {
        let events = tx.row_count(self.table)?.saturating_sub(1);
        Ok(usize::try_from(events).unwrap_or(usize::MAX))
    }

    /// Returns whether the feed contains no events.
    ///
    /// # Errors
    ///
    /// Fails if the database does.
    pub fn is_empty(self, tx: &dyn AnyTransaction) -> Result<bool, redb::Error> {
        Ok(self.len(tx)? == 0)
    }
}

impl<D: DiskMachine> OnDisk<D> {
    /// Declares the table of a feed, as [`table`](Self::table) does.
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

/// A transaction in which you can read a [`DiskFeed`]: the [`WriteTransaction`] of `apply`, or a [`ReadTransaction`].
///
/// You cannot implement this trait.
#[expect(private_bounds, reason = "this seals the trait")]
pub trait AnyTransaction: ReadRows {}

impl AnyTransaction for ReadTransaction {}

impl AnyTransaction for WriteTransaction {}

trait ReadRows {
    fn row_count(&self, table: FeedTable) -> Result<u64, redb::Error>;

    fn rows(
        &self,
        table: FeedTable,
        range: KeyRange,
        order: ScanOrder,
        limit: usize,
    ) -> Result<Vec<FeedRow>, redb::Error>;
}

impl ReadRows for ReadTransaction {
    fn row_count(&self, table: FeedTable) -> Result<u64, redb::Error> {
        Ok(self.open_table(table)?.len()?)
    }

    fn rows(
        &self,
        table: FeedTable,
        range: KeyRange,
        order: ScanOrder,
        limit: usize,
    ) -> Result<Vec<FeedRow>, redb::Error> {
        read_rows(&self.open_table(table)?, range, order, limit)
    }
}

impl ReadRows for WriteTransaction {
    fn row_count(&self, table: FeedTable) -> Result<u64, redb::Error> {
        Ok(self.open_table(table)?.len()?)
    }

    fn rows(
        &self,
        table: FeedTable,
        range: KeyRange,
        order: ScanOrder,
        limit: usize,
    ) -> Result<Vec<FeedRow>, redb::Error> {
        read_rows(&self.open_table(table)?, range, order, limit)
    }
}

#[derive(Clone, Copy)]
enum ScanOrder {
    OldestFirst,
    NewestFirst,
}

/// A row of a feed's table. The first row marks the cursor before the oldest event, and every other row is an event.
struct FeedRow {
    key: EventKey,
    value: Vec<u8>,
}

impl FeedRow {
    fn decode<T: Serialize + DeserializeOwned>(&self) -> Result<(EventId, T), redb::Error> {
        Ok((id(self.key), Encoded::<T>::from_bytes(&self.value).decode()?))
    }
}

/// Iterates over the rows that hold events. The table is opened again for each step, so the caller may change the feed
/// between steps.
struct EventRows<'a> {
    tx: &'a dyn AnyTransaction,
    table: FeedTable,
    /// The range of keys that the iterator has not visited yet. This is `None` after the last row, or after an error.
    remaining: Option<KeyRange>,
}

impl EventRows<'_> {
    fn step(&mut self, order: ScanOrder) -> Result<Option<FeedRow>, redb::Error> {
        while let Some((start, end)) = self.remaining.take() {
            let Some(row) = self.tx.rows(self.table, (start, end), order, 1)?.pop() else { break };
            self.remaining = Some(match order {
                ScanOrder::OldestFirst => (Excluded(row.key), end),
                ScanOrder::NewestFirst => (start, Excluded(row.key)),
            });
            if row.value != FLOOR {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

impl Iterator for EventRows<'_> {
    type Item = Result<FeedRow, redb::Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(ScanOrder::OldestFirst).transpose()
    }
}

impl DoubleEndedIterator for EventRows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(ScanOrder::NewestFirst).transpose()
    }
}

fn read_rows(
    table: &impl ReadableTable<EventKey, &'static [u8]>,
    range: KeyRange,
    order: ScanOrder,
    limit: usize,
) -> Result<Vec<FeedRow>, redb::Error> {
    let mut range = table.range(range)?;
    let mut rows = Vec::new();
    while rows.len() < limit {
        let next = match order {
            ScanOrder::OldestFirst => range.next(),
            ScanOrder::NewestFirst => range.next_back(),
        };
        let Some((key, value)) = next.transpose()? else { break };
        rows.push(FeedRow { key: key.value(), value: value.value().to_vec() });
    }
    Ok(rows)
}

/// Returns the id of the first row. Returns [`EventId::START`] if there are no rows, which is the correct cursor for a
/// feed that has never had an event.
fn id_of_first(rows: &[FeedRow]) -> EventId {
    rows.first().map_or(EventId::START, |row| id(row.key))
}

fn push(
    tx: &WriteTransaction,
    table: FeedTable,
    entry: &Entry,
    event: &[u8],
) -> Result<EventId, redb::Error> {
    let mut table = tx.open_table(table)?;
    if table.is_empty()? {
        table.insert(key(EventId::START), FLOOR)?;
    }
    let id = last_id(&table)?.next(entry);
    table.insert(key(id), event)?;
    Ok(id)
}

fn keep_last(tx: &WriteTransaction, table: FeedTable, count: usize) -> Result<(), redb::Error> {
    let mut table = tx.open_table(table)?;
    while table.len()?.saturating_sub(1) > count as u64 {
        drop_oldest(&mut table)?;
    }
    Ok(())
}

fn drop_through(tx: &WriteTransaction, table: FeedTable, id: EventId) -> Result<(), redb::Error> {
    let mut table = tx.open_table(table)?;
    if table.get(key(id))?.is_none() {
        return Ok(());
    }
    while first_id(&table)? < id {
        drop_oldest(&mut table)?;
    }
    Ok(())
}

/// Drops the oldest event. Its row stays with an empty value, and replaces the previous floor as the first row. The
/// caller must ensure that the table contains an event.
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
    (id.index, id.number, id.tag)
}

fn id((index, number, tag): EventKey) -> EventId {
    EventId { index, number, tag }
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
            entry.tag = random.u64(..);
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
                    cursors.extend([id, EventId { tag: !id.tag, ..id }]);
                }
            }
            let recent = &cursors[cursors.len().saturating_sub(16)..];
            assert_same_reads(&tx, &in_memory, recent)?;
            tx.commit()?;
            assert_same_reads(&database.begin_read()?, &in_memory, recent)?;
        }
        Ok(())
    }

    fn assert_same_reads(
        tx: &dyn AnyTransaction,
        in_memory: &Feed<u8>,
        cursors: &[EventId],
    ) -> Result<(), redb::Error> {
        assert_eq!(ON_DISK.floor(tx)?, in_memory.floor());
        assert_eq!(ON_DISK.last(tx)?, in_memory.last());
        assert_eq!(ON_DISK.len(tx)?, in_memory.len());
        assert_eq!(ON_DISK.is_empty(tx)?, in_memory.is_empty());
        for &cursor in cursors.iter().chain([&EventId::START]) {
            assert_eq!(ON_DISK.after(tx, cursor, 3)?, in_memory.after(cursor, 3));
        }
        let mut events = ON_DISK.iter(tx);
        let mut expected = in_memory.iter().map(|(id, event)| (id, *event));
        for _ in 0..=in_memory.len() / 2 {
            assert_eq!(events.next_back().transpose()?, expected.next_back());
            assert_eq!(events.next().transpose()?, expected.next());
        }
        Ok(())
    }
}
