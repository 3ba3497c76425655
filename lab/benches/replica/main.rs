//! Compares `raft-replica` with openraft. `lab/README.md` describes the method.

mod cluster;
mod followers;
mod load;
#[cfg(feature = "openraft")]
mod openraft;
mod server;
mod wan;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use lab::table::{Sample, Table};
use lab::{plot, worker};
use nix::sys::signal::Signal;

use cluster::Cluster;
use load::Load;
use server::{Library, Options, Tuning};

const SMALL_BYTES: usize = 16;
const LARGE_BYTES: usize = 64 << 10;
const WARM_UP: Duration = Duration::from_millis(200);

/// Compares raft-replica with openraft, if the feature `openraft` is enabled.
#[derive(Parser)]
struct Args {
    /// What to measure
    #[arg(value_enum, default_values = ["small", "large", "failover"])]
    parts: Vec<Part>,
    /// How many turns each library has
    #[arg(long, value_name = "N", default_value_t = 5)]
    rounds: usize,
    /// The duration of one measurement
    #[arg(long, value_name = "S", default_value_t = 2.0)]
    seconds: f64,
    #[command(flatten)]
    options: Options,
    /// Draw the ratios to openraft into this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Writes of 16 B, and linearizable reads
    Small,
    /// Writes of 64 KiB
    Large,
    /// The gap after a failure of the leader
    Failover,
    /// Writes over a round trip of 100 ms, beside plain TCP. Needs root
    Wan,
    /// Calls at a follower, beside calls at the leader
    Followers,
    /// The same over a round trip of 2 ms. Needs root
    Zones,
}

type Figures = Vec<(&'static str, Sample)>;

fn main() -> Result<()> {
    if let Some(setup) = worker::role()? {
        return server::run(&setup);
    }
    let args = Args::parse();
    let duration = Duration::try_from_secs_f64(args.seconds)?;
    let mut table = Table::with_baseline("openraft");
    let mut libraries = Library::ALL.to_vec();
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for part in &args.parts {
            for &library in &libraries {
                let figures = match part {
                    Part::Small => small_commands(library, args.options, duration)?,
                    Part::Large => large_commands(library, args.options, duration)?,
                    Part::Failover => failover(library, args.options)?,
                    Part::Wan | Part::Followers | Part::Zones => continue,
                };
                for (row, sample) in &figures {
                    table.record(row, library.name(), *sample);
                }
            }
        }
        libraries.rotate_left(1);
    }
    if !table.is_empty() {
        println!("{table}");
    }
    if let Some(path) = &args.plot {
        plot::draw_ratios(path, "raft-replica: times as fast as openraft", &table.ratios())?;
    }
    if args.parts.contains(&Part::Wan) {
        println!("{}", wan::measure(args.rounds, args.options, duration)?);
    }
    if args.parts.contains(&Part::Followers) {
        println!("{}", followers::measure_on_loopback(args.rounds, args.options, duration)?);
    }
    if args.parts.contains(&Part::Zones) {
        println!("{}", followers::measure_across_zones(args.rounds, args.options, duration)?);
    }
    Ok(())
}

fn small_commands(library: Library, options: Options, duration: Duration) -> Result<Figures> {
    let mut cluster = Cluster::on_loopback(library, options, Tuning::Load, SMALL_BYTES)?;
    cluster.measure(Load::Writers(1), WARM_UP)?;
    let writer = cluster.measure(Load::Writers(1), duration)?;
    let reader = cluster.measure(Load::Readers(1), duration)?;
    let readers = cluster.measure(Load::Readers(64), duration)?;
    let writers = cluster.measure(Load::Writers(64), duration)?;
    let pipeline = cluster.measure(Load::Outstanding(1_024), duration)?;
    Ok(vec![
        ("a linearizable read, one client", Sample::Time(reader.median)),
        ("reads per second, 64 threads", Sample::PerSecond(readers.per_second)),
        ("a write, one client", Sample::Time(writer.median)),
        ("p99 of a write, one client", Sample::Time(writer.p99)),
        ("p99 of a write, 64 threads", Sample::Time(writers.p99)),
        ("writes per second, 64 threads", Sample::PerSecond(writers.per_second)),
        ("writes per second, 1,024 outstanding", Sample::PerSecond(pipeline.per_second)),
    ])
}

fn large_commands(library: Library, options: Options, duration: Duration) -> Result<Figures> {
    let mut cluster = Cluster::on_loopback(library, options, Tuning::Load, LARGE_BYTES)?;
    cluster.measure(Load::Writers(1), WARM_UP + duration)?;
    let writers = cluster.measure(Load::Writers(64), duration)?;
    Ok(vec![("writes of 64 KiB per second, 64 threads", Sample::PerSecond(writers.per_second))])
}

fn failover(library: Library, options: Options) -> Result<Figures> {
    let gap = |signal| {
        Cluster::on_loopback(library, options, Tuning::Defaults, SMALL_BYTES)?.fail_over(signal)
    };
    Ok(vec![
        ("gap after SIGKILL of the leader", Sample::Time(gap(Signal::SIGKILL)?)),
        ("gap after SIGSTOP of the leader", Sample::Time(gap(Signal::SIGSTOP)?)),
    ])
}
