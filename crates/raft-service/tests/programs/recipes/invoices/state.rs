use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft_service::raft_replica::{DiskFeed, Encoded, EventId};
use raft_service::redb::{self, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use raft_service::{Caller, DiskMachine, DiskService, Entry, OnDisk};
use serde::{Deserialize, Serialize};

const INVOICES: TableDefinition<&str, Encoded<Invoice>> = TableDefinition::new("invoices");
const BY_CUSTOMER: TableDefinition<(&str, &str), ()> = TableDefinition::new("by_customer");
const TIMERS: TableDefinition<(u64, &str), ()> = TableDefinition::new("timers");
const PAUSED_UNTIL: TableDefinition<(), u64> = TableDefinition::new("paused_until");
/// The numbers of the invoices whose reminders are unsent.
pub const OUTBOX: DiskFeed<String> = DiskFeed::new("outbox");

pub struct Invoices;

pub fn tables() -> OnDisk<Invoices> {
    OnDisk::new().table(INVOICES).table(BY_CUSTOMER).table(TIMERS).table(PAUSED_UNTIL).feed(OUTBOX)
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Invoice {
    pub customer: String,
    /// In milliseconds since 1970.
    pub due: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Issue(Invoice),
    Settle { number: String },
    Sent { id: EventId },
}

/// The number of a new invoice, or `None` if none was issued.
type Response = Option<String>;

impl DiskMachine for Invoices {
    type Command = Command;
    type Response = Response;

    fn apply(
        tx: &WriteTransaction,
        command: Command,
        entry: &Entry,
    ) -> Result<Response, redb::Error> {
        match command {
            Command::Issue(invoice) => return issue(tx, &invoice, entry),
            Command::Settle { number } => settle(tx, &number)?,
            Command::Sent { id } => OUTBOX.drop_through(tx, id)?,
        }
        Ok(None)
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Settle { .. } | Command::Sent { .. })
    }

    fn deadline(tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error> {
        let paused_until = tx.open_table(PAUSED_UNTIL)?.get(())?.map(|row| row.value());
        let first_due = tx.open_table(TIMERS)?.first()?.map(|(key, _)| key.value().0);
        Ok(paused_until.or(first_due).map(|millis| UNIX_EPOCH + Duration::from_millis(millis)))
    }

    fn on_deadline(tx: &WriteTransaction, entry: &Entry) -> Result<(), redb::Error> {
        let now = entry.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let mut timers = tx.open_table(TIMERS)?;
        let mut paused_until = tx.open_table(PAUSED_UNTIL)?;
        paused_until.remove(())?;
        for _ in 0..500 {
            if timers.first()?.is_none_or(|(key, _)| key.value().0 > now) {
                return Ok(());
            }
            if let Some((key, _)) = timers.pop_first()? {
                OUTBOX.push(tx, entry, &key.value().1.to_owned())?;
            }
        }
        // Let commands through before the next 500.
        paused_until.insert((), now + 100)?;
        Ok(())
    }
}

fn issue(tx: &WriteTransaction, invoice: &Invoice, entry: &Entry) -> Result<Response, redb::Error> {
    if OUTBOX.len(tx)? >= 1_000_000 {
        return Ok(None);
    }
    let number = format!("{:020}", entry.index);
    tx.open_table(INVOICES)?.insert(&*number, Encoded::new(invoice)?)?;
    tx.open_table(BY_CUSTOMER)?.insert((&*invoice.customer, &*number), ())?;
    tx.open_table(TIMERS)?.insert((invoice.due, &*number), ())?;
    Ok(Some(number))
}

fn settle(tx: &WriteTransaction, number: &str) -> Result<(), redb::Error> {
    let mut invoices = tx.open_table(INVOICES)?;
    let Some(row) = invoices.remove(number)? else { return Ok(()) };
    let invoice = row.value().decode()?;
    tx.open_table(BY_CUSTOMER)?.remove((&*invoice.customer, number))?;
    tx.open_table(TIMERS)?.remove((invoice.due, number))?;
    Ok(())
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    /// The numbers of up to 100 invoices, beginning at `from`.
    Unpaid { customer: String, from: String },
}

impl DiskService for Invoices {
    type Query = Query;
    type Answer = Vec<String>;

    fn query(tx: &ReadTransaction, query: &Query) -> Result<Vec<String>, redb::Error> {
        let Query::Unpaid { customer, from } = query;
        let index = tx.open_table(BY_CUSTOMER)?;
        let mut page = Vec::new();
        for row in index.range((customer.as_str(), from.as_str())..)?.take(100) {
            let (key, _) = row?;
            let (owner, number) = key.value();
            if owner != customer {
                break;
            }
            page.push(number.to_owned());
        }
        Ok(page)
    }

    fn may_propose(_: &Caller, command: &Command) -> bool {
        !matches!(command, Command::Sent { .. })
    }
}
