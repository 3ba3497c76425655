//! Runs servers under load and random faults, and checks their guarantees.

mod counters;
mod history;
mod replica;
mod role;
mod service;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Parser, ValueEnum};
use fastrand::Rng;
use lab::console::log;
use lab::worker;

use crate::counters::Counters;
use crate::role::Role;

/// Runs servers under load and random faults, and checks their guarantees. Needs root.
#[derive(Parser)]
struct Args {
    /// The workloads, which run one after the other
    #[arg(value_enum, default_values = ["replica", "service", "control"])]
    workloads: Vec<Workload>,
    /// How long each workload runs
    #[arg(long, value_name = "N", default_value_t = 3.0)]
    minutes: f64,
    /// The seed that chooses the faults [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    #[command(flatten, next_help_heading = "Options of the workload `replica`")]
    replica: replica::Options,
}

#[derive(Clone, Copy, ValueEnum)]
enum Workload {
    /// The writes and reads of raft-replica are linearizable
    Replica,
    /// The calls of raft-service-client to raft-service are linearizable
    Service,
    /// Without request ids, they are not. This runs for a few seconds
    Control,
}

fn main() -> Result<ExitCode> {
    match worker::role()? {
        Some(Role::Replica) => replica::server::run(worker::request()?)?,
        Some(Role::Service) => return Ok(raft_service::run(Counters::default)),
        None => soak(&Args::parse())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn soak(args: &Args) -> Result<()> {
    let duration = Duration::try_from_secs_f64(args.minutes * 60.0)?;
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    log(&format!("seed {seed}"));
    for workload in &args.workloads {
        let end = Instant::now() + duration;
        let random = &mut Rng::with_seed(seed);
        match workload {
            Workload::Replica => replica::soak(end, random, &args.replica)?,
            Workload::Service => service::soak(end, random)?,
            Workload::Control => service::control(random)?,
        }
    }
    Ok(())
}
