//! Compares the calls per second of `Asker::ask` with those of tonic and tarpc.
//!
//! A service returns each request of 64 B as its response. Client and service run in one process,
//! and use TCP on loopback. The contenders take short turns in random order, each in a new process.

mod ask;
mod load;
mod rival;
mod tarpc;
mod tonic;

use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use lab::allocator;
use lab::servers::Servers;
use lab::table::{Sample, Table};
use lab::worker::{self, Worker};
use serde::{Deserialize, Serialize};

use load::Load;
use rival::Callers;

const ROWS: [(&str, usize); 3] = [("1 caller", 1), ("16 callers", 16), ("256 callers", 256)];

/// Compares the calls per second of raft-cluster, tonic and tarpc.
#[derive(Parser)]
struct Args {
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
    Ask,
    AskWithTls,
    Tonic(Callers),
    Tarpc(Callers),
}

impl Contender {
    const ALL: [Self; 6] = [
        Self::Ask,
        Self::AskWithTls,
        Self::Tonic(Callers::Threads),
        Self::Tonic(Callers::Tasks),
        Self::Tarpc(Callers::Threads),
        Self::Tarpc(Callers::Tasks),
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Ask => "without TLS",
            Self::AskWithTls => "with TLS",
            Self::Tonic(Callers::Threads) => "tonic from threads",
            Self::Tonic(Callers::Tasks) => "tonic from tasks",
            Self::Tarpc(Callers::Threads) => "tarpc from threads",
            Self::Tarpc(Callers::Tasks) => "tarpc from tasks",
        }
    }

    fn calls_per_second(self, load: Load) -> Result<f64> {
        allocator::keep_freed_memory();
        match self {
            Self::Ask => ask::measure(&Servers::on_loopback(2), load),
            Self::AskWithTls => ask::measure(&Servers::on_loopback(2).with_keys(), load),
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

    let mut table = Table::with_baseline(Contender::Ask.name());
    // The first round decides the order of the columns.
    let mut contenders = Contender::ALL;
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for (row, callers) in ROWS {
            for contender in contenders {
                let rate = Worker::spawn(&(contender, Load { callers, duration }))?.receive()?;
                table.record(row, contender.name(), Sample::PerSecond(rate));
            }
            fastrand::shuffle(&mut contenders);
        }
    }
    println!("Calls per second:\n\n{table}");
    Ok(())
}
