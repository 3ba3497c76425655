//! A configuration store whose watchers see every change, in order.
//!
//! Run this in three terminals, with 1, 2 and 3. Type `color=green` in one of them, and all three
//! show the change:
//!
//! ```sh
//! cargo run --release -p raft-replica --example watch -- 1
//! ```
//!
//! The recent changes are a `Feed` in the state. Notifications from `apply` would not do: a server
//! that catches up by a snapshot never applies the commands in it.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{env, io, thread};

use raft_replica::{Config, CursorGone, Entry, EventId, Feed, Pid, Replica, StateMachine};
use serde::{Deserialize, Serialize};

/// How many changes the store remembers.
const HISTORY: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Store {
    values: BTreeMap<String, String>,
    changes: Feed<Set>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Set {
    key: String,
    value: String,
}

#[derive(Debug, PartialEq)]
enum Update {
    Changes(Vec<(EventId, Set)>),
    /// The watcher is further behind than the feed reaches, or a restore undid a change that it had
    /// seen.
    Reset(BTreeMap<String, String>),
}

impl StateMachine for Store {
    type Command = Set;
    type Response = ();

    fn apply(&mut self, set: Set, entry: &Entry) {
        self.changes.push(entry, set.clone());
        self.changes.keep_last(HISTORY);
        self.values.insert(set.key, set.value);
    }
}

impl Store {
    /// Returns the update for a watcher and its next cursor, unless the watcher is up to date.
    fn since(&self, cursor: EventId) -> Option<(Update, EventId)> {
        let update = match self.changes.after(cursor, HISTORY) {
            Ok(changes) if changes.is_empty() => return None,
            Ok(changes) => Update::Changes(changes),
            Err(CursorGone) => Update::Reset(self.values.clone()),
        };
        Some((update, self.changes.last()))
    }
}

/// Prints all changes, until the server stops.
fn watch(replica: &Replica<Store>) {
    let mut cursor = EventId::START;
    while let Ok((update, next)) = replica.wait_for(Duration::MAX, |store| store.since(cursor)) {
        match update {
            Update::Changes(changes) => {
                for (_, Set { key, value }) in changes {
                    println!("{key} is now {value}.");
                }
            }
            Update::Reset(values) => println!("The values are {values:?}."),
        }
        cursor = next;
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = env::args().nth(1).ok_or("which server? Add 1, 2 or 3")?.parse()?;
    let config = Config::load(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/config.json"))?;
    let directory = env::temp_dir().join(format!("watch-{pid}"));
    let replica = Arc::new(Replica::start(&config, pid, directory, Store::default())?);
    let watched = Arc::clone(&replica);
    thread::spawn(move || watch(&watched));
    println!("Type `KEY=VALUE`.");
    for line in io::stdin().lines() {
        if let Some((key, value)) = line?.split_once('=') {
            replica.propose(&Set { key: key.to_owned(), value: value.to_owned() })?;
        } else {
            println!("The `=` is missing.");
        }
    }
    replica.shutdown();
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_replica::testing::{Failure, Simulation};

    use super::*;

    fn set(number: usize) -> Set {
        Set { key: (number % 3).to_string(), value: number.to_string() }
    }

    #[test]
    fn all_copies_agree() -> Result<(), Failure> {
        Simulation::new(Store::default, |_, random| set(random.usize(..100)))
            .invariant("the feed ends with a current value", |store| {
                let last = store.changes.iter().next_back();
                last.is_none_or(|(_, set)| store.values[&set.key] == set.value)
            })
            .seeds(0..50)
            .run()
    }

    #[test]
    fn a_watcher_gets_each_change_as_far_as_the_feed_reaches() {
        let mut store = Store::default();
        store.apply(set(0), &Entry::default());
        let first = store.changes.last();
        for number in 1..=HISTORY {
            store.apply(set(number), &Entry::default());
        }
        let last = store.changes.last();

        assert_eq!(store.since(EventId::START), Some((Update::Reset(store.values.clone()), last)));
        let Some((Update::Changes(changes), _)) = store.since(first) else { panic!("no changes") };
        assert!(changes.into_iter().map(|(_, set)| set).eq((1..=HISTORY).map(set)));
        assert_eq!(store.since(last), None);
    }
}
