//! The same journal as a machine on disk.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use raft_cluster::Pid;
use redb::{ReadTransaction, ReadableTable, TableDefinition, TableHandle, WriteTransaction};

use super::{Command, Content, FEED_LENGTH, Journal, Quirk, Record, Response};
use crate::disk::{DiskFeed, DiskMachine, OnDisk};
use crate::id::SessionId;
use crate::machine::{Entry, StateMachine};
use crate::testing::Cluster;
use crate::testing::process::APPLYING;

/// The ids by their positions. The padding lets a short journal fill several pages.
const IDS: TableDefinition<u64, (u64, &[u8])> = TableDefinition::new("ids");
const PADDING: [u8; 200] = [7; 200];

/// The number of calls, and the alarm.
const REST: TableDefinition<(), &[u8]> = TableDefinition::new("rest");

/// Contains a row for each command with ballast.
const BALLAST: TableDefinition<u64, &[u8]> = TableDefinition::new("ballast");

const FEED_NAME: &str = "feed";
pub(super) const FEED: DiskFeed<u64> = DiskFeed::new(FEED_NAME);

/// Such a row fills a page of 16 KiB.
const REWRITTEN_BYTES: usize = 16_000;

/// A command deletes the tables of the request ids if its index is a multiple of this.
pub(in crate::tests) const DELETION_INTERVAL: u64 = 64;

thread_local! {
    /// A machine on disk has no fields, and a simulation runs on one thread.
    static RECORD: RefCell<Record> = RefCell::default();
    /// The processes that put their pids into their responses.
    static DIVERGING: RefCell<BTreeMap<SessionId, Pid>> = RefCell::default();
}

/// Gives a process with a machine on disk the quirk [`Responds`](Quirk::Responds).
pub(in crate::tests) fn diverge_on_disk(session: SessionId, pid: Pid) {
    DIVERGING.with_borrow_mut(|diverging| diverging.insert(session, pid));
}

/// Begins a read transaction at a running server, unless its database failed. It lasts until the result is dropped.
pub(in crate::tests) fn begin_query(
    cluster: &Cluster<Journal<1>>,
    pid: Pid,
) -> Option<Box<dyn Any>> {
    let table = cluster.read_host::<OnDisk<DiskJournal<1>>, _>(pid, |tx| tx.open_table(IDS))?;
    Some(Box::new(table.ok()?))
}

pub(in crate::tests) struct DiskJournal<const VERSION: u32>;

impl<const VERSION: u32> DiskJournal<VERSION> {
    pub(in crate::tests) fn factory(
        record: &Record,
    ) -> impl FnMut() -> OnDisk<Self> + use<VERSION> {
        RECORD.set(Arc::clone(record));
        || OnDisk::new().table(IDS).table(REST)
    }

    /// Lets the journal in memory do the work, with all its checks.
    fn change<R>(
        tx: &WriteTransaction,
        change: impl FnOnce(&mut Journal<VERSION>) -> R,
    ) -> Result<R, redb::Error> {
        let mut ids = tx.open_table(IDS)?;
        let mut rest = tx.open_table(REST)?;
        let content = Content::from_tables(&ids, &rest)?;
        let known = content.ids.len();
        let pid = DIVERGING.with_borrow(|diverging| diverging.get(&APPLYING.get()?).copied());
        *content.quirk.lock() = pid.map_or(Quirk::None, Quirk::Responds);
        let mut journal = Journal { content, record: RECORD.with_borrow(Arc::clone) };
        let result = change(&mut journal);

        let Content { calls, alarm, .. } = journal.content;
        rest.insert((), &postcard::to_stdvec(&(calls, alarm)).unwrap()[..])?;
        for (position, id) in (0..).zip(journal.content.ids).skip(known) {
            ids.insert(position, (id, &PADDING[..]))?;
        }
        Ok(result)
    }
}

impl<const VERSION: u32> DiskMachine for DiskJournal<VERSION> {
    type Command = Command<VERSION>;
    type Response = Response;
    const VERSION: u32 = VERSION;

    fn apply(
        tx: &WriteTransaction,
        command: Self::Command,
        entry: &Entry,
    ) -> Result<Response, redb::Error> {
        match &command {
            Command::AddBallast(bytes) => {
                drop(tx.open_table(BALLAST)?.insert(entry.index, &bytes[..])?);
            }
            Command::RewriteBallast(row) => {
                // These keys lie above all indexes.
                let key = u64::MAX - u64::from(*row);
                tx.open_table(BALLAST)?.insert(key, &vec![*row | 1; REWRITTEN_BYTES][..])?;
            }
            Command::ReturnError => return Err(std::io::Error::other("no such customer").into()),
            Command::DropBallast => drop(tx.delete_table(BALLAST)?),
            Command::AppendLabelled(labelled) => {
                FEED.push(tx, entry, &labelled.id)?;
                FEED.keep_last(tx, FEED_LENGTH)?;
            }
            _ => {}
        }
        if entry.index % DELETION_INTERVAL == 0 {
            delete_library_tables(tx)?;
        }
        Self::change(tx, |journal| journal.apply(command, entry))
    }

    fn required_version(command: &Self::Command) -> u32 {
        Journal::<VERSION>::required_version(command)
    }

    fn frees_space(command: &Self::Command) -> bool {
        Journal::<VERSION>::frees_space(command)
    }

    fn deadline(tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error> {
        Ok(Content::without_ids(&tx.open_table(REST)?)?.alarm)
    }

    fn on_deadline(tx: &WriteTransaction, entry: &Entry) -> Result<(), redb::Error> {
        Self::change(tx, |journal| journal.on_deadline(entry))
    }
}

/// Acts as a machine does that deletes all tables in order to clear its state.
fn delete_library_tables(tx: &WriteTransaction) -> Result<(), redb::Error> {
    let own = [IDS.name(), REST.name(), BALLAST.name(), FEED_NAME];
    for table in tx.list_tables()? {
        if !own.contains(&table.name()) {
            tx.delete_table(table)?;
        }
    }
    Ok(())
}

impl Content {
    pub(in crate::tests) fn from_database(tx: &ReadTransaction) -> Result<Self, redb::Error> {
        Self::from_tables(&tx.open_table(IDS)?, &tx.open_table(REST)?)
    }

    fn from_tables(
        ids: &impl ReadableTable<u64, (u64, &'static [u8])>,
        rest: &impl ReadableTable<(), &'static [u8]>,
    ) -> Result<Self, redb::Error> {
        let mut content = Self::without_ids(rest)?;
        for row in ids.iter()? {
            let (_, value) = row?;
            let (id, padding) = value.value();
            assert_eq!(padding, PADDING, "the database has returned wrong bytes");
            content.ids.push(id);
        }
        Ok(content)
    }

    fn without_ids(rest: &impl ReadableTable<(), &'static [u8]>) -> Result<Self, redb::Error> {
        let Some(row) = rest.get(())? else { return Ok(Self::default()) };
        let (calls, alarm) = postcard::from_bytes(row.value()).unwrap();
        Ok(Self { calls, alarm, ..Self::default() })
    }
}
