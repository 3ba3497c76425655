//! A booking service that never sells a seat twice. This file contains only its business logic.
//!
//! ```sh
//! cargo run -p raft-service --example bookings -- --local 3
//! ```

use std::collections::BTreeMap;
use std::process::ExitCode;

use raft_service::{Entry, Service, StateMachine};
use serde::{Deserialize, Serialize};

const MAX_NAME_BYTES: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Inventory {
    items: BTreeMap<String, Item>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    stock: u64,
    /// The customer of each booking.
    bookings: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Restock { item: String, count: u32 },
    Book { item: String, customer: String },
    Cancel { item: String, booking: String },
}

/// Each receipt reports the stock after its command.
#[derive(Debug, Serialize, Deserialize)]
enum Receipt {
    Restocked { stock: u64 },
    Booked { booking: String, stock: u64 },
    Cancelled { stock: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
enum Refusal {
    SoldOut,
    NoSuchBooking,
}

#[derive(Serialize, Deserialize)]
enum Query {
    Stock { item: String },
    Bookings { item: String },
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Stock(u64),
    Bookings(BTreeMap<String, String>),
}

impl StateMachine for Inventory {
    type Command = Command;
    type Response = Result<Receipt, Refusal>;

    fn apply(&mut self, command: Command, entry: &Entry) -> Result<Receipt, Refusal> {
        match command {
            Command::Restock { item, count } => {
                let item = self.items.entry(item).or_default();
                item.stock = item.stock.saturating_add(count.into());
                Ok(Receipt::Restocked { stock: item.stock })
            }
            Command::Book { item, customer } => {
                let item = self.items.get_mut(&item).ok_or(Refusal::SoldOut)?;
                item.stock = item.stock.checked_sub(1).ok_or(Refusal::SoldOut)?;
                // The index is unique. It is a string, since JavaScript and jq round numbers above
                // 2^53.
                let booking = entry.index.to_string();
                item.bookings.insert(booking.clone(), customer);
                Ok(Receipt::Booked { booking, stock: item.stock })
            }
            Command::Cancel { item, booking } => {
                let item = self.items.get_mut(&item).ok_or(Refusal::NoSuchBooking)?;
                item.bookings.remove(&booking).ok_or(Refusal::NoSuchBooking)?;
                item.stock = item.stock.saturating_add(1);
                Ok(Receipt::Cancelled { stock: item.stock })
            }
        }
    }

    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Cancel { .. })
    }
}

impl Service for Inventory {
    type Query = Query;
    type Answer = Answer;

    fn query(&self, query: &Query) -> Answer {
        match query {
            Query::Stock { item } => {
                Answer::Stock(self.items.get(item).map_or(0, |item| item.stock))
            }
            Query::Bookings { item } => {
                let bookings = self.items.get(item).map(|item| item.bookings.clone());
                Answer::Bookings(bookings.unwrap_or_default())
            }
        }
    }

    fn check(command: &Command) -> Result<(), String> {
        match command {
            Command::Restock { item, .. } | Command::Cancel { item, .. } => check_name(item),
            Command::Book { item, customer } => {
                check_name(item)?;
                check_name(customer)
            }
        }
    }
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        return Err(format!("a name must have 1 to {MAX_NAME_BYTES} bytes"));
    }
    Ok(())
}

fn main() -> ExitCode {
    raft_service::run(Inventory::default)
}

#[cfg(test)]
mod tests {
    use raft_service::testing::{Failure, Rng, simulation};

    use super::*;

    fn command(inventory: &Inventory, random: &mut Rng) -> Command {
        let item = random.char('a'..='b').to_string();
        let booking =
            inventory.items.get(&item).and_then(|item| random.choice(item.bookings.keys()));
        match (random.u8(..3), booking) {
            (0, _) => Command::Restock { item, count: random.u32(..3) },
            (1, Some(booking)) => Command::Cancel { item, booking: booking.clone() },
            _ => Command::Book { item, customer: "Ada".to_owned() },
        }
    }

    #[test]
    fn all_copies_agree_and_no_command_panics() -> Result<(), Failure> {
        simulation(Inventory::default, command).seeds(0..20).run()
    }
}
