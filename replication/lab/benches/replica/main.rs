//! Compares `raft-replica` with openraft. `replication/lab/README.md` describes the method.

mod cluster;
mod followers;
mod load;
mod memory;
#[cfg(feature = "openraft")]
mod openraft;
mod server;
mod wan;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::{Parser, ValueEnum};
use lab::plot::Plot;
use lab::table::{Sample, Table};
use lab::worker;
use nix::sys::signal::Signal;

use cluster::Cluster;
use load::Load;
use server::{Library, Options, Tuning};

const BASELINE: &str = "openraft";
const SMALL_BYTES: usize = 16;
const LARGE_BYTES: usize = 64 << 10;
const WARM_UP: Duration = Duration::from_millis(200);

const PLOT: Plot = Plot {
    rows: &[
        ("writes per second, 64 threads", "Writes per second, 64 threads"),
        ("reads per second, 64 threads", "Reads per second, 64 threads"),
        ("a write, one client", "One write: less is better"),
        ("a linearizable read, one client", "One linearizable read: less is better"),
    ],
    ours: &[("no keys", "raft-replica"), ("keys", "with keys")],
    theirs: &[(BASELINE, "openraft")],
};

/// Compares raft-replica with openraft, if the feature `openraft` is enabled.
#[derive(Parser)]
struct Args {
    /// What to measure
    #[arg(value_enum, default_values = ["small", "large", "failover"])]
    parts: Vec<Part>,
    /// How many turns each contender has. The default depends on the part
    #[arg(long, value_name = "N")]
    rounds: Option<usize>,
    /// The duration of one measurement. The default depends on the part
    #[arg(long, value_name = "S")]
    seconds: Option<f64>,
    #[command(flatten)]
    options: Options,
    /// Draw the main rows of the part `small` into this SVG file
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
    /// The memory of the servers. This takes several minutes, and ignores --rounds and --seconds
    Memory,
}

impl Part {
    fn default_rounds(self) -> usize {
        match self {
            Self::Large | Self::Failover | Self::Wan | Self::Memory => 5,
            Self::Small | Self::Followers | Self::Zones => 15,
        }
    }

    fn default_seconds(self) -> f64 {
        match self {
            Self::Small | Self::Failover | Self::Followers | Self::Zones => 0.2,
            // Long enough for several snapshots.
            Self::Large | Self::Memory => 1.0,
            Self::Wan => 10.0,
        }
    }
}

/// A column of the comparison.
#[derive(Clone, Copy)]
struct Contender {
    name: &'static str,
    library: Library,
    options: Options,
}

type Figures = Vec<(&'static str, Sample)>;

fn main() -> Result<()> {
    if let Some(setup) = worker::role()? {
        return server::run(&setup);
    }
    let args = Args::parse();
    let mut table = Table::with_baseline(BASELINE);
    let settings = openraft_contenders();
    for part in &args.parts {
        let rounds = args.rounds.unwrap_or(part.default_rounds());
        let duration = Duration::try_from_secs_f64(args.seconds.unwrap_or(part.default_seconds()))?;
        let options = args.options;
        match part {
            Part::Small => {
                compare(&mut table, &settings, rounds, |it| small_commands(it, duration))?
            }
            Part::Large => {
                compare(&mut table, &settings, rounds, |it| large_commands(it, duration))?
            }
            Part::Failover => {
                // Without load the settings make no difference, and the best of four would only be
                // the luckiest.
                let defaults = settings.get(..1).unwrap_or_default();
                compare(&mut table, defaults, rounds, failover)?;
            }
            Part::Wan => println!("{}", wan::measure(rounds, options, duration)?),
            Part::Followers => {
                println!("{}", followers::measure_on_loopback(rounds, options, duration)?);
            }
            Part::Memory => println!("{}", memory::measure(options)?),
            Part::Zones => {
                println!("{}", followers::measure_across_zones(rounds, options, duration)?);
            }
        }
    }
    if !table.is_empty() && !settings.is_empty() {
        println!("All settings of openraft:\n\n{table}");
        let names: Vec<_> = settings.iter().map(|it| it.name).collect();
        table.keep_fastest(&names, BASELINE);
    }
    if !table.is_empty() {
        println!("{table}");
    }
    if let Some(path) = &args.plot {
        PLOT.draw(&table, path)?;
    }
    Ok(())
}

/// Gives each contender one turn per round. The first round decides the order of the columns, and
/// the others are shuffled.
fn compare(
    table: &mut Table,
    openraft: &[Contender],
    rounds: usize,
    turn: impl Fn(Contender) -> Result<Figures>,
) -> Result<()> {
    let mut contenders = contenders(openraft);
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        for &contender in &contenders {
            for (row, sample) in turn(contender)? {
                table.record(row, contender.name, sample);
            }
        }
        fastrand::shuffle(&mut contenders);
    }
    Ok(())
}

fn contenders(openraft: &[Contender]) -> Vec<Contender> {
    let ours = |name, options| Contender { name, library: Library::RaftReplica, options };
    let mut contenders =
        vec![ours("no keys", Options::default()), ours("keys", Options { keys: true })];
    contenders.extend(openraft);
    contenders
}

#[cfg(feature = "openraft")]
fn openraft_contenders() -> Vec<Contender> {
    let contender = |(name, concurrency)| Contender {
        name,
        library: Library::Openraft(concurrency),
        options: Options::default(),
    };
    openraft::SETTINGS.map(contender).into()
}

#[cfg(not(feature = "openraft"))]
fn openraft_contenders() -> Vec<Contender> {
    Vec::new()
}

fn small_commands(contender: Contender, duration: Duration) -> Result<Figures> {
    let Contender { library, options, .. } = contender;
    let mut cluster = Cluster::on_loopback(library, options, Tuning::Load, SMALL_BYTES)?;
    cluster.measure(Load::Writers(1), WARM_UP)?;
    let writer = cluster.measure(Load::Writers(1), duration)?;
    let reader = cluster.measure(Load::Readers(1), duration)?;
    let readers = cluster.measure(Load::Readers(64), duration)?;
    let writers = cluster.measure(Load::Writers(64), duration)?;
    let window = cluster.measure(Load::Outstanding(64), duration)?;
    let pipeline = cluster.measure(Load::Outstanding(1_024), duration)?;
    Ok(vec![
        ("a write, one client", Sample::Time(writer.median)),
        ("writes per second, 64 threads", Sample::PerSecond(writers.per_second)),
        ("writes per second, 64 outstanding", Sample::PerSecond(window.per_second)),
        ("writes per second, 1,024 outstanding", Sample::PerSecond(pipeline.per_second)),
        ("a linearizable read, one client", Sample::Time(reader.median)),
        ("reads per second, 64 threads", Sample::PerSecond(readers.per_second)),
        ("p99 of a write, one client", Sample::Time(writer.p99)),
        ("p99 of a write, 64 threads", Sample::Time(writers.p99)),
    ])
}

fn large_commands(contender: Contender, duration: Duration) -> Result<Figures> {
    let Contender { library, options, .. } = contender;
    let mut cluster = Cluster::on_loopback(library, options, Tuning::Load, LARGE_BYTES)?;
    cluster.measure(Load::Writers(1), WARM_UP + duration)?;
    let writers = cluster.measure(Load::Writers(64), duration)?;
    Ok(vec![("writes of 64 KiB per second, 64 threads", Sample::PerSecond(writers.per_second))])
}

fn failover(contender: Contender) -> Result<Figures> {
    let Contender { library, options, .. } = contender;
    let gap = |signal| {
        Cluster::on_loopback(library, options, Tuning::Defaults, SMALL_BYTES)?.fail_over(signal)
    };
    Ok(vec![
        ("gap after SIGKILL of the leader", Sample::Time(gap(Signal::SIGKILL)?)),
        ("gap after SIGSTOP of the leader", Sample::Time(gap(Signal::SIGSTOP)?)),
    ])
}
