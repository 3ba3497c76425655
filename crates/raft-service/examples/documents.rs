//! A store of documents that may be larger than the memory. This file contains only its business logic.
//!
//! ```sh
//! cargo run -p raft-service --features openapi,redb --example documents -- --local 3
//! ```

use std::collections::BTreeMap;
use std::process::ExitCode;

use raft_service::redb::{
    self, ReadTransaction, ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction,
};
use raft_service::schemars::{self, JsonSchema};
use raft_service::{DiskMachine, DiskService, Entry, OnDisk, Program};
use serde::{Deserialize, Serialize};

const DOCUMENTS: TableDefinition<&str, &str> = TableDefinition::new("documents");

const MAX_KEY_BYTES: usize = 1_024;

/// A page ends once it contains this many documents, or this many bytes of keys and values.
const PAGE_DOCUMENTS: usize = 1_000;
const PAGE_BYTES: usize = 256 << 10;

struct Documents;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
enum Command {
    Put { key: String, value: String },
    Delete { key: String },
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct Receipt {
    /// Whether the key had a document before the command.
    existed: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
enum Query {
    Get {
        key: String,
    },
    Count,
    /// The first page of the documents from the key `from` on. It ends before the key `to`, if there is one.
    Range {
        from: String,
        to: Option<String>,
    },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum Answer {
    Document(Option<String>),
    Count(u64),
    Page(Page),
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
struct Page {
    documents: BTreeMap<String, String>,
    /// The `from` of the next page, if the range contains more documents.
    next: Option<String>,
}

impl DiskMachine for Documents {
    type Command = Command;
    type Response = Receipt;

    fn apply(tx: &WriteTransaction, command: Command, _: &Entry) -> Result<Receipt, redb::Error> {
        let mut table = tx.open_table(DOCUMENTS)?;
        let previous = match command {
            Command::Put { key, value } => table.insert(key.as_str(), value.as_str())?,
            Command::Delete { key } => table.remove(key.as_str())?,
        };
        Ok(Receipt { existed: previous.is_some() })
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Delete { .. })
    }
}

impl DiskService for Documents {
    type Query = Query;
    type Answer = Answer;

    fn query(tx: &ReadTransaction, query: &Query) -> Result<Answer, redb::Error> {
        let table = tx.open_table(DOCUMENTS)?;
        match query {
            Query::Get { key } => {
                let document = table.get(key.as_str())?;
                Ok(Answer::Document(document.map(|document| document.value().to_owned())))
            }
            Query::Count => Ok(Answer::Count(table.len()?)),
            Query::Range { from, to } => Ok(Answer::Page(read_page(&table, from, to.as_deref())?)),
        }
    }

    fn check(command: &Command) -> Result<(), String> {
        let (Command::Put { key, .. } | Command::Delete { key }) = command;
        if key.is_empty() || key.len() > MAX_KEY_BYTES {
            return Err(format!("a key must have 1 to {MAX_KEY_BYTES} bytes"));
        }
        Ok(())
    }
}

fn read_page(
    table: &impl ReadableTable<&'static str, &'static str>,
    from: &str,
    to: Option<&str>,
) -> Result<Page, redb::Error> {
    let mut page = Page::default();
    let mut bytes = 0;
    for row in table.range(from..)? {
        let (key, value) = row?;
        let key = key.value();
        if to.is_some_and(|to| key >= to) {
            break;
        }
        if page.documents.len() == PAGE_DOCUMENTS || bytes >= PAGE_BYTES {
            page.next = Some(key.to_owned());
            break;
        }
        bytes += key.len() + value.value().len();
        page.documents.insert(key.to_owned(), value.value().to_owned());
    }
    Ok(page)
}

fn main() -> ExitCode {
    Program::new(|| OnDisk::<Documents>::new().table(DOCUMENTS)).openapi("documents", "1").run()
}

#[cfg(test)]
mod tests {
    use raft_service::testing::{Failure, Rng, disk_simulation};

    use super::*;

    fn command(_: &ReadTransaction, random: &mut Rng) -> Command {
        let key = random.char('a'..='e').to_string();
        match random.u8(..3) {
            0 => Command::Delete { key },
            _ => Command::Put { key, value: "text".to_owned() },
        }
    }

    #[test]
    fn all_copies_agree_and_no_command_panics() -> Result<(), Failure> {
        disk_simulation(OnDisk::<Documents>::new().table(DOCUMENTS), command).seeds(0..3).run()
    }
}
