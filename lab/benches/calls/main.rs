//! Compares the calls per second of `Asker::ask` and `Caller` with those of tonic and tarpc.
//!
//! A service returns each request as its response. Client and service run in one process, and use
//! TCP on loopback. The contenders take short turns in random order, each in a new process.

mod ask;
mod load;
mod payload;
mod rival;
mod tarpc;
mod tonic;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use lab::allocator;
use lab::table::{Sample, Table};
use lab::worker::{self, Worker};
use serde::{Deserialize, Serialize};

use ask::{Calls, Settings};
use load::Load;
use payload::Payload;
use rival::Callers;

const SMALL: Payload = Payload::Bytes(64);

/// The name of each row, its open calls, their payload, and its busy threads per core.
const ROWS: [(&str, usize, Payload, usize); 10] = [
    ("1 open call", 1, SMALL, 0),
    ("16 open calls", 16, SMALL, 0),
    ("256 open calls", 256, SMALL, 0),
    ("256 open calls with JSON", 256, Payload::Json, 0),
    ("1 open call of 64 KiB", 1, Payload::Bytes(64 << 10), 0),
    ("16 open calls of 64 KiB", 16, Payload::Bytes(64 << 10), 0),
    ("1 open call of 1 MiB", 1, Payload::Bytes(1 << 20), 0),
    ("16 open calls of 1 MiB", 16, Payload::Bytes(1 << 20), 0),
    ("1 call, a busy thread per core", 1, SMALL, 1),
    ("1 call, two busy threads per core", 1, SMALL, 2),
];

/// The column with which the others are compared.
const BASELINE: &str = "tarpc from tasks";

/// The baseline of a second table, which has only the callers that block a thread.
const BLOCKING_BASELINE: &str = "tonic from threads";

const COLUMNS: [(&str, Contender); 9] = [
    ("ask", Contender::Library(Settings::ASK)),
    ("ask, never polling", Contender::Library(Settings { polls: false, ..Settings::ASK })),
    ("ask with TLS", Contender::Library(Settings { has_keys: true, ..Settings::ASK })),
    ("Caller", Contender::Library(Settings::CALLER)),
    ("Caller with TLS", Contender::Library(Settings { has_keys: true, ..Settings::CALLER })),
    (BLOCKING_BASELINE, Contender::Tonic(Callers::Threads)),
    ("tonic from tasks", Contender::Tonic(Callers::Tasks)),
    ("tarpc from threads", Contender::Tarpc(Callers::Threads)),
    (BASELINE, Contender::Tarpc(Callers::Tasks)),
];

/// Compares the calls per second of raft-cluster, tonic and tarpc.
#[derive(Parser)]
struct Args {
    /// Measure only the rows whose name contains this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    rows: String,
    /// Measure only the columns whose name contains one of these texts
    #[arg(long, value_name = "TEXT,...", value_delimiter = ',', default_value = "")]
    columns: Vec<String>,
    /// How many turns each contender has
    #[arg(long, value_name = "N", default_value_t = 7)]
    rounds: u32,
    /// For how long a turn measures
    #[arg(long, value_name = "S", default_value_t = 0.4)]
    seconds: f64,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
enum Contender {
    Library(Settings),
    Tonic(Callers),
    Tarpc(Callers),
}

impl Contender {
    fn blocks_threads(self) -> bool {
        match self {
            Self::Library(settings) => matches!(settings.calls, Calls::Ask),
            Self::Tonic(callers) | Self::Tarpc(callers) => matches!(callers, Callers::Threads),
        }
    }

    fn calls_per_second(self, load: Load) -> Result<f64> {
        allocator::keep_freed_memory();
        load.keep_cores_busy()?;
        match self {
            Self::Library(settings) => ask::measure(settings, load),
            Self::Tonic(callers) => rival::measure::<tonic::Client>(callers, load),
            Self::Tarpc(callers) => rival::measure::<tarpc::EchoClient>(callers, load),
        }
    }
}

fn main() -> Result<()> {
    if let Some((contender, load)) = worker::role()? {
        return worker::respond(&Contender::calls_per_second(contender, load)?);
    }
    let args = Args::parse();
    let duration = Duration::try_from_secs_f64(args.seconds)?;

    let mut table = Table::with_baseline(BASELINE);
    let mut blocking = Table::with_baseline(BLOCKING_BASELINE);
    // The first round decides the order of the columns.
    let mut columns = COLUMNS.to_vec();
    columns.retain(|(column, _)| args.columns.iter().any(|text| column.contains(text)));
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for (row, callers, payload, busy_threads_per_core) in ROWS {
            if !row.contains(&args.rows) {
                continue;
            }
            let load = Load { callers, payload, busy_threads_per_core, duration };
            for &(column, contender) in &columns {
                let rate = Worker::spawn(&(contender, load))?.receive()?;
                table.record(row, column, Sample::PerSecond(rate));
                if contender.blocks_threads() {
                    blocking.record(row, column, Sample::PerSecond(rate));
                }
            }
            fastrand::shuffle(&mut columns);
        }
    }
    println!("Calls per second:\n\n{table}");
    println!("Calls per second from threads that block:\n\n{blocking}");
    Ok(())
}
