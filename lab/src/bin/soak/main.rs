//! Runs servers under load and random faults, and checks their guarantees.

mod messages;

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Parser;
use fastrand::Rng;
use lab::console::log;
use lab::worker;

use crate::messages::server::{self, Role};

/// Runs servers under load and random faults, and checks that messages arrive exactly once and in
/// order. Needs root.
#[derive(Parser)]
struct Args {
    /// How long the soak runs
    #[arg(long, value_name = "N", default_value_t = 3.0)]
    minutes: f64,
    /// The seed that chooses the faults [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

fn main() -> Result<()> {
    match worker::role()? {
        Some(Role::Server) => server::run(&worker::request()?),
        None => soak(&Args::parse()),
    }
}

fn soak(args: &Args) -> Result<()> {
    let duration = Duration::try_from_secs_f64(args.minutes * 60.0)?;
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    log(&format!("seed {seed}"));
    messages::soak(Instant::now() + duration, &mut Rng::with_seed(seed))
}
