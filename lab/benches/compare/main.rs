//! Compares `raft-cluster` with raw libzmq under the same traffic.
//!
//! The contenders take many short turns, in random order. Each turn is a new process, because the state of the
//! allocator changes the results. All servers run in that process, and use TCP on loopback. Receivers check each
//! message, and the library must receive all acknowledgements in the end. Connecting does not count.

mod contender;
mod shared;
mod traffic;

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use clap::Parser;
use lab::plot;
use lab::table::{Sample, Table};
use lab::worker::{self, Worker};

use contender::{Contender, Layout};
use traffic::Traffic;

/// Compares raft-cluster with raw libzmq.
#[derive(Parser)]
struct Args {
    /// Measure only the rows whose name contains this text
    #[arg(long, value_name = "TEXT", default_value = "")]
    rows: String,
    /// How many turns each contender has
    #[arg(long, value_name = "N", default_value_t = 11)]
    rounds: u32,
    /// The approximate duration of a turn
    #[arg(long, value_name = "S", default_value_t = 0.2)]
    seconds: f64,
    /// Draw the ratios of the throughput into this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

struct Row {
    name: String,
    traffic: Traffic,
    contenders: &'static [Contender],
}

fn main() -> Result<()> {
    if let Some((traffic, contender, seconds)) = worker::role()? {
        return worker::respond(&Traffic::measure(traffic, contender, seconds)?);
    }
    let args = Args::parse();
    let mut tables = [throughput_rows(), latency_rows()];
    for rows in &mut tables {
        rows.retain(|row| row.name.contains(&args.rows));
    }
    ensure!(!tables.iter().all(Vec::is_empty), "no row contains {:?}", args.rows);
    let [throughput, latency] = tables;
    if !throughput.is_empty() {
        let table = measure(&throughput, &args)?;
        println!("{table}");
        if let Some(path) = &args.plot {
            draw(path, &table)?;
        }
    }
    if !latency.is_empty() {
        println!("{}", measure(&latency, &args)?);
    }
    Ok(())
}

fn measure(rows: &[Row], args: &Args) -> Result<Table> {
    let mut table = Table::with_baseline(Contender::Libzmq.name());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for Row { name, traffic, contenders } in rows {
            let mut contenders = contenders.to_vec();
            // The first round decides the order of the columns.
            if round > 1 {
                fastrand::shuffle(&mut contenders);
            }
            for contender in contenders {
                let mut worker = Worker::spawn(&(traffic, contender, args.seconds))?;
                for (figure, sample) in worker.receive::<Vec<(String, Sample)>>()? {
                    table.record(&format!("{name}: {figure}"), contender.name(), sample);
                }
            }
        }
    }
    Ok(table)
}

fn draw(path: &Path, throughput: &Table) -> Result<()> {
    let mut ratios = throughput.ratios();
    // Every row of this table has the same unit, so the labels leave it out.
    for (row, _) in &mut ratios {
        *row = row.trim_end_matches(": deliveries per second");
    }
    plot::draw_ratios(path, "raft-cluster without keys: times as fast as raw libzmq", &ratios)
}

fn throughput_rows() -> Vec<Row> {
    let contenders = &[Contender::Library, Contender::WithKeys, Contender::Libzmq];
    let row = |name: &str, servers, senders, message_bytes| {
        let traffic = Traffic::Flood(Layout { servers, senders, message_bytes });
        Row { name: name.to_owned(), traffic, contenders }
    };
    vec![
        row("broadcast to 4 peers, 8 B", 5, 1, 8),
        row("broadcast to 4 peers, 64 B", 5, 1, 64),
        row("broadcast to 4 peers, 1 KiB", 5, 1, 1 << 10),
        row("broadcast to 4 peers, 64 KiB", 5, 1, 64 << 10),
        row("broadcast to 4 peers, 1 MiB", 5, 1, 1 << 20),
        // With keys, 33 servers in one process need about a thousand handshakes for each turn.
        Row {
            contenders: &[Contender::Library, Contender::Libzmq],
            ..row("broadcast to 32 peers, 64 B", 33, 1, 64)
        },
        row("all five broadcast, 64 B", 5, 5, 64),
        row("one to one, 64 B", 2, 1, 64),
    ]
}

fn latency_rows() -> Vec<Row> {
    let contenders =
        &[Contender::Library, Contender::Sleep, Contender::WithKeys, Contender::Libzmq];
    let paced = [1_000, 20_000, 200_000].map(|per_second| Row {
        name: format!("{per_second} round trips per second"),
        traffic: Traffic::Paced { per_second },
        contenders,
    });
    let name = "one round trip after the other".to_owned();
    let mut rows = Vec::from(paced);
    rows.push(Row { name, traffic: Traffic::PingPong, contenders });
    rows
}
