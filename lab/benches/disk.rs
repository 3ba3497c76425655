//! Compares a machine on disk with plain redb. `lab/README.md` describes the method.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::{Parser, value_parser};
use fastrand::Rng;
use lab::BOUND;
use lab::disk::durable_directory;
use lab::servers::{ONE, Servers};
use lab::table::{Sample, Table};
use raft_replica::redb::{
    self, Database, ReadTransaction, ReadableDatabase, ReadableTableMetadata, TableDefinition,
    WriteTransaction,
};
use raft_replica::{Bytes, DiskMachine, Entry, OnDisk, Replica};

const ROWS: TableDefinition<u64, &[u8]> = TableDefinition::new("rows");

/// The default of `OnDisk`.
const CACHE_BYTES: usize = 32 << 20;

/// The number of keys is chosen so that all values together take at most this size.
const STATE_BYTES: usize = 128 << 20;

const LOADS: [Load; 3] = [
    Load { batch: 100, value_bytes: 1_000 },
    Load { batch: 1_000, value_bytes: 1_000 },
    Load { batch: 1_000, value_bytes: 100 },
];

/// Measures commands in batches at one server, beside plain redb.
#[derive(Parser)]
struct Args {
    /// How many turns each side takes with each load
    #[arg(long, value_name = "N", default_value_t = 3)]
    rounds: u64,
    /// The size of the values of one turn. With the default, each turn includes a checkpoint
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u16).range(1..))]
    mebibytes: u16,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy)]
struct Load {
    batch: usize,
    value_bytes: usize,
}

struct Rows;

impl DiskMachine for Rows {
    type Command = (u64, Bytes);
    type Response = ();

    fn apply(
        tx: &WriteTransaction,
        (key, value): (u64, Bytes),
        _: &Entry,
    ) -> Result<(), redb::Error> {
        tx.open_table(ROWS)?.insert(key, &value[..])?;
        Ok(())
    }
}

trait Store {
    /// Returns once all rows are durable.
    fn write_batch(&self, keys: &[u64], value: &Bytes) -> Result<()>;
}

impl Store for Replica<OnDisk<Rows>> {
    fn write_batch(&self, keys: &[u64], value: &Bytes) -> Result<()> {
        let mut responses = Vec::new();
        for &key in keys {
            responses.push(self.submit(&(key, value.clone()))?);
        }
        for response in responses {
            response.wait(BOUND)?;
        }
        Ok(())
    }
}

impl Store for Database {
    fn write_batch(&self, keys: &[u64], value: &Bytes) -> Result<()> {
        let tx = self.begin_write()?;
        let mut table = tx.open_table(ROWS)?;
        for key in keys {
            table.insert(key, &value[..])?;
        }
        drop(table);
        Ok(tx.commit()?)
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    let mut table = Table::with_baseline("plain redb");
    for load in LOADS {
        compare(load, &args, &mut table)?;
    }
    println!("{table}");
    for (row, ratio) in table.ratios() {
        ensure!(ratio >= 0.5, "less than half the rate of plain redb: {row}");
    }
    Ok(())
}

fn compare(load: Load, args: &Args, table: &mut Table) -> Result<()> {
    let directory = durable_directory()?;
    let config = Servers::on_loopback(1).config()?;
    let machine = OnDisk::<Rows>::new().table(ROWS);
    let replica = Replica::start(&config, ONE, directory.path().join("replica"), machine)?;
    replica.read(|_| ())?;
    let plain =
        Database::builder().set_cache_size(CACHE_BYTES).create(directory.path().join("plain"))?;

    let row = format!("commands per second, {} of {} bytes at once", load.batch, load.value_bytes);
    let mut sides: [(&str, &dyn Store); 2] = [("raft-replica", &replica), ("plain redb", &plain)];
    for round in 1..=args.rounds {
        eprintln!("{row}: round {round} of {}", args.rounds);
        let keys = random_keys(load, usize::from(args.mebibytes) << 20, round);
        for (name, store) in sides {
            table.record(&row, name, measure(store, load, &keys)?);
        }
        sides.reverse();
    }

    let replicated_rows = replica.read(count_rows)??;
    let plain_rows = count_rows(&plain.begin_read()?)?;
    ensure!(replicated_rows == plain_rows, "{replicated_rows} rows instead of {plain_rows}");
    Ok(())
}

fn random_keys(load: Load, turn_bytes: usize, seed: u64) -> Vec<u64> {
    let mut random = Rng::with_seed(seed);
    let distinct_keys = (STATE_BYTES / load.value_bytes) as u64;
    (0..turn_bytes / load.value_bytes).map(|_| random.u64(..distinct_keys)).collect()
}

fn measure(store: &dyn Store, load: Load, keys: &[u64]) -> Result<Sample> {
    let value: Bytes = (0..load.value_bytes).map(|_| fastrand::u8(..)).collect();
    let started = Instant::now();
    for batch in keys.chunks(load.batch) {
        store.write_batch(batch, &value)?;
    }
    Ok(Sample::PerSecond(keys.len() as f64 / started.elapsed().as_secs_f64()))
}

fn count_rows(tx: &ReadTransaction) -> Result<u64> {
    Ok(tx.open_table(ROWS)?.len()?)
}
