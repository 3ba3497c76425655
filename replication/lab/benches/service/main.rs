//! Measures `raft-service` and `raft-service-client`. `replication/lab/README.md` describes the
//! method.

mod bookings;
mod etcd;
mod failover;
mod overload;
mod postgres;
mod request_log;
mod store;
mod watchers;
mod watches;
mod writes;
mod wrk;

use std::fmt::Display;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, ValueEnum, value_parser};
use lab::worker;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use bookings::Bookings;
use failover::Failover;
use store::{Role, Store};
use watches::Watches;
use writes::Writes;
use wrk::Wrk;

/// Measures raft-service and raft-service-client. Needs `wrk` and `etcd`.
#[derive(Parser)]
struct Args {
    /// What to measure
    #[arg(value_enum, default_values = ["writes", "log", "watches", "failover"])]
    parts: Vec<Part>,
    /// How often each part is repeated
    #[arg(long, value_name = "N", default_value_t = 9)]
    rounds: usize,
    /// The duration of one measurement
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    #[command(flatten)]
    overload: overload::Options,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Writes per second, beside the JSON gateway of etcd
    Writes,
    /// Bookings per second, beside a stored function in Postgres. Needs the programs of its server
    /// in the PATH
    Postgres,
    /// Writes per second with and without the request log
    Log,
    /// Threads, memory and writes per second with 10,000 watchers
    Watches,
    /// The time from SIGKILL of the leader to the response of raft-service-client
    Failover,
    /// The rate at three times the load that saturates the line, the disk or the CPU. Needs root,
    /// and has no rounds
    Overload,
}

fn main() -> Result<ExitCode> {
    match worker::role()? {
        Some(Role::Store) => return Ok(raft_service::run(Store::default)),
        Some(Role::Bookings) => return Err(bookings::exec_example()),
        None => {}
    }
    let args = Args::parse();
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    let wrk = Wrk { seconds: args.seconds };
    for part in &args.parts {
        match part {
            Part::Writes => repeat(args.rounds, Writes::start(wrk)?, Writes::run_round)?,
            Part::Postgres => repeat(args.rounds, Bookings::start(wrk)?, Bookings::run_round)?,
            Part::Log => println!("{}", request_log::measure(wrk, args.rounds)?),
            Part::Watches => repeat(args.rounds, Watches::start(wrk)?, Watches::run_round)?,
            Part::Failover => repeat(args.rounds, Failover::start()?, Failover::run_round)?,
            Part::Overload => overload::run(&args.overload)?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs the rounds of a part, prints its results, and ends its servers.
fn repeat<P: Display>(
    rounds: usize,
    mut part: P,
    run_round: impl Fn(&mut P) -> Result<()>,
) -> Result<()> {
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        run_round(&mut part)?;
    }
    println!("{part}");
    Ok(())
}
