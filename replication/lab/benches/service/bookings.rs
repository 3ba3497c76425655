//! Compares the example `bookings` with a stored function in Postgres.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, fmt};

use anyhow::{Context, Error, Result, ensure};
use lab::table::{Sample, Table};
use replication_lab::service;
use serde_json::{Value, json};
use service_harness::Cluster;

use crate::postgres::Postgres;
use crate::store::Role;
use crate::wrk::{self, Wrk};

type Client = raft_service_client::Client<Value, Value, Value, Value>;

const ITEMS: usize = 1_000;

/// No item sells out.
const STOCK: u32 = u32::MAX;

const ROWS: [Row; 3] = [
    Row { name: "bookings per second, one client", clients: 1, items: ITEMS },
    Row { name: "bookings per second, 64 clients, 1,000 items", clients: 64, items: ITEMS },
    Row { name: "bookings per second, 64 clients, one item", clients: 64, items: 1 },
];

struct Row {
    name: &'static str,
    clients: usize,
    items: usize,
}

pub struct Bookings {
    cluster: Cluster,
    postgres: Postgres,
    wrk: Wrk,
    table: Table,
}

impl Bookings {
    pub fn start(wrk: Wrk) -> Result<Self> {
        let mut cluster = service::on_loopback(&Role::Bookings)?;
        let leader = cluster.settle()?;
        let client = Client::new([cluster.url(leader)])?;
        for item in 0..ITEMS {
            client.propose(&json!({"Restock": {"item": wrk::key(item), "count": STOCK}}))?;
        }
        let postgres = Postgres::start(ITEMS, STOCK)?;
        let mut bookings = Self { cluster, postgres, wrk, table: Table::with_baseline("Postgres") };
        // These turns warm both sides up, and do not count.
        for row in &ROWS {
            bookings.measure_service(row)?;
            bookings.measure_postgres(row)?;
        }
        Ok(bookings)
    }

    /// Takes two turns of each side for each row, in the order A B B A.
    pub fn run_round(&mut self) -> Result<()> {
        for row in &ROWS {
            let rate = self.measure_service(row)?;
            self.table.record(row.name, "raft-service", rate);
            for _ in 0..2 {
                let rate = self.measure_postgres(row)?;
                self.table.record(row.name, "Postgres", rate);
            }
            let rate = self.measure_service(row)?;
            self.table.record(row.name, "raft-service", rate);
        }
        Ok(())
    }

    /// Fails if a success was not a booking. A repeated id or a refusal would cause that.
    fn measure_service(&mut self, row: &Row) -> Result<Sample> {
        let leader = self.cluster.settle()?;
        let url = self.cluster.url(leader);
        let client = Client::new([&url])?;
        let before = stock(&client, row.items)?;
        let outcome = self.wrk.book(&format!("{url}/v1/command"), row.clients, row.items)?;
        let booked = before - stock(&client, row.items)?;
        let successes = outcome.successes;
        ensure!(booked >= successes, "{successes} successes, but {booked} bookings");
        Ok(outcome.rate())
    }

    fn measure_postgres(&mut self, row: &Row) -> Result<Sample> {
        self.postgres.book(row.clients, row.items, self.wrk.seconds)
    }
}

impl fmt::Display for Bookings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n\n{}", self.postgres.version, self.table)
    }
}

/// Replaces a worker with the example, which gets its arguments. Returns only if that fails.
pub fn exec_example() -> Error {
    Command::new(env!("CARGO_BIN_EXE_bookings")).args(env::args_os().skip(1)).exec().into()
}

/// Returns the stock of the first items together.
fn stock(client: &Client, items: usize) -> Result<u64> {
    let mut sum = 0;
    for item in 0..items {
        let answer = client.query(&json!({"Stock": {"item": wrk::key(item)}}))?;
        sum += answer["Stock"].as_u64().context("the answer does not fit the query")?;
    }
    Ok(sum)
}
