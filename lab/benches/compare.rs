//! Compares the library with raw libzmq under the same traffic: `cargo bench --bench compare`.
//!
//! The contenders take turns, and each turn is a new process. The table shows the medians, their
//! ratio, and the lowest and highest ratio of a single turn. All servers of a contender run in that
//! process, and use TCP on loopback. They send the same number of messages of the same size, and
//! the receivers check each one.
//!
//! The library runs with its default options, and all envelopes must be acknowledged in the end.
//! The time to connect does not count.

mod compare {
    pub mod absent;
    pub mod batched;
    pub mod channels;
    pub mod footprint;
    pub mod latency;
    pub mod leader;
    pub mod measure;
    pub mod picture;
    pub mod rates;
    pub mod rows;
    pub mod table;
    pub mod tcp;
}
#[path = "leader/pattern.rs"]
mod pattern;
mod support;

use std::io::{self, Write};
use std::path::PathBuf;

use clap::{Parser, value_parser};

use compare::measure::{Clock, Outcome, Row, measure};
use compare::rows::Effort;
use compare::{footprint, picture, rows, table};
use support::Result;

/// Where the pictures of `docs/performance.md` are.
const PICTURES: &str = env!("CARGO_MANIFEST_DIR");

/// Compares the library with raw libzmq.
#[derive(Debug, Parser)]
struct Args {
    /// Only the rows whose name contains this
    #[arg(long, value_name = "FILTER", default_value = "")]
    rows: String,
    /// How many turns each contender has
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = value_parser!(u16).range(1..))]
    pairs: u16,
    /// How long one run lasts with the fastest contender, roughly
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    seconds: f64,
    /// Which time counts for deliveries per second
    #[arg(long, value_enum, default_value_t = Clock::Wall)]
    clock: Clock,
    /// Print JSON instead of the table
    #[arg(long)]
    json: bool,
    /// Where to write the pictures whose rows have been measured
    #[arg(long, value_name = "FOLDER", default_value = PICTURES)]
    pictures: PathBuf,
    /// Measure one contender of one row once, and print the figures
    #[arg(long, hide = true, num_args = 2, value_names = ["ROW", "CONTENDER"])]
    run: Option<Vec<usize>>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let rows = rows(&args);
    if let Some(&[row, contender]) = args.run.as_deref() {
        let row = rows.get(row).ok_or("there is no such row")?;
        for figure in row.run(contender)? {
            writeln!(io::stdout(), "{figure}")?;
        }
        return Ok(());
    }
    let outcomes = outcomes(&args, rows)?;
    if args.clock == Clock::Wall {
        picture::draw_speed(&args.pictures.join("compare.svg"), &outcomes)?;
        picture::draw_rates(&args.pictures.join("rates.svg"), &outcomes)?;
    }
    if args.json {
        serde_json::to_writer_pretty(io::stdout(), &outcomes)?;
        return Ok(());
    }
    table::write(&mut io::stdout(), &outcomes)?;
    Ok(())
}

fn rows(args: &Args) -> Vec<Row> {
    let mut rows = rows::all(Effort { seconds: args.seconds, clock: args.clock });
    rows.retain(|row| row.name.contains(&args.rows));
    rows
}

fn outcomes(args: &Args, rows: Vec<Row>) -> Result<Vec<Outcome>> {
    if rows.is_empty() {
        return Err(format!("the name of no row contains {:?}", args.rows).into());
    }
    if !footprint::tells_resident() {
        writeln!(io::stderr(), "skipping the memory row: only Linux reports the resident memory")?;
    }
    let rows: Vec<_> = rows.into_iter().enumerate().collect();
    let mut outcomes = Vec::new();
    for chapter in rows.chunk_by(|(_, a), (_, b)| a.chapter == b.chapter) {
        outcomes.extend(measure(chapter, args.pairs)?);
    }
    Ok(outcomes)
}
