//! Compares `raft-cluster` with raw libzmq, zenoh and message-io under the same traffic.
//!
//! The contenders take many short turns, in random order. Each turn is a new process, because the
//! state of the allocator changes the results. All servers run in that process, and use TCP on
//! loopback. Receivers check each message, and the library must receive all acknowledgements in the
//! end. Connecting does not count.

#![expect(clippy::disallowed_methods, reason = "raw libzmq is the baseline")]

mod batching;
mod contender;
mod endpoint;
mod libzmq;
#[cfg(feature = "rivals")]
mod rivals;
mod shared;
mod traffic;

use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::Parser;
use harness::raise_open_file_limit;
use lab::network::Namespace;
use lab::plot::Plot;
use lab::table::{Sample, Table};
use lab::worker::{self, Worker};

use contender::Contender;
use endpoint::Layout;
use traffic::Traffic;

const PLOT: Plot = Plot {
    rows: &[
        ("broadcast to 4 peers, 64 B", "64 B to four peers: deliveries per second"),
        ("broadcast to 4 peers, 1 KiB", "1 KiB to four peers: deliveries per second"),
        ("broadcast to 4 peers, 64 KiB", "64 KiB to four peers: deliveries per second"),
        ("broadcast to 4 peers, 4 MiB", "4 MiB to four peers: deliveries per second"),
        ("link of 1 Gbit/s, 64 B", "64 B over a link of 1 Gbit/s: bits per second"),
        ("one round trip after the other: median", "One round trip: less is better"),
    ],
    ours: &[(Contender::Library.name(), "raft-cluster"), (Contender::Tls.name(), "with TLS")],
    theirs: &[
        (Contender::Libzmq.name(), "raw libzmq"),
        (Contender::LibzmqBatching.name(), "batched by hand"),
    ],
};

/// Turns the loopback interface into a link of 1 Gbit/s, with the packet size of Ethernet.
const LIMIT_LOOPBACK: &str = "ip link set lo mtu 1500
    tc qdisc add dev lo root tbf rate 1gbit burst 256kb latency 400ms";

/// Compares raft-cluster with raw libzmq. The feature `rivals` adds zenoh and message-io.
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
    /// Also measure over a link of 1 Gbit/s. Needs root
    #[arg(long)]
    gigabit: bool,
    /// Draw the main rows into this SVG file
    #[arg(long, value_name = "FILE", requires = "gigabit", conflicts_with = "rows")]
    plot: Option<PathBuf>,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

struct Row {
    name: String,
    traffic: Traffic,
}

fn main() -> Result<()> {
    if let Some((traffic, contender, seconds)) = worker::role()? {
        return worker::respond(&Traffic::measure(traffic, contender, seconds)?);
    }
    let args = Args::parse();
    let mut rows = throughput_rows();
    if args.gigabit {
        rows.extend(gigabit_rows());
    }
    rows.extend(latency_rows());
    rows.retain(|row| row.name.contains(&args.rows));
    let mut barriers = barrier_rows();
    barriers.retain(|row| row.name.contains(&args.rows));
    ensure!(!rows.is_empty() || !barriers.is_empty(), "no row contains {:?}", args.rows);

    // Twenty servers have 380 connections. The workers inherit the limit.
    raise_open_file_limit();
    if !rows.is_empty() {
        compare_with_raw_libzmq(&rows, &args)?;
    }
    if !barriers.is_empty() {
        let baseline = Contender::LibzmqBehindThreads;
        let table = measure(&barriers, baseline, &args)?;
        println!("The time for one barrier, compared with {}:\n\n{table}", baseline.name());
    }
    Ok(())
}

fn compare_with_raw_libzmq(rows: &[Row], args: &Args) -> Result<()> {
    let table = measure(rows, Contender::Libzmq, args)?;
    #[cfg(feature = "rivals")]
    let table = {
        println!("All settings of the rivals:\n\n{table}");
        rivals::keep_fastest_settings(table)
    };
    println!("Deliveries per second, bits of payload per second on a link, and times:\n\n{table}");
    if let Some(path) = &args.plot {
        PLOT.draw(&table, path)?;
    }
    Ok(())
}

fn measure(rows: &[Row], baseline: Contender, args: &Args) -> Result<Table> {
    let mut table = Table::with_baseline(baseline.name());
    for round in 1..=args.rounds {
        eprintln!("round {round} of {}", args.rounds);
        for Row { name, traffic } in rows {
            let mut contenders = contenders(*traffic);
            // The first round decides the order of the columns.
            if round > 1 {
                fastrand::shuffle(&mut contenders);
            }
            for contender in contenders {
                let mut worker = spawn(*traffic, contender, args.seconds)?;
                for (figure, sample) in worker.receive::<Vec<(String, Sample)>>()? {
                    let row = match traffic {
                        Traffic::Flood(_) | Traffic::Gigabit { .. } | Traffic::Barrier { .. } => {
                            name.clone()
                        }
                        Traffic::Paced { .. } | Traffic::PingPong => format!("{name}: {figure}"),
                    };
                    table.record(&row, contender.name(), sample);
                }
            }
        }
    }
    Ok(table)
}

fn spawn(traffic: Traffic, contender: Contender, seconds: f64) -> Result<Worker> {
    let spawn = || Worker::spawn(&(traffic, contender, seconds));
    let Traffic::Gigabit { .. } = traffic else { return spawn() };
    let network = Namespace::new()?;
    network.run(LIMIT_LOOPBACK)?;
    network.enter(spawn)
}

fn throughput_rows() -> Vec<Row> {
    let row = |name: &str, servers, senders, message_bytes| {
        let traffic = Traffic::Flood(Layout { servers, senders, message_bytes });
        Row { name: name.to_owned(), traffic }
    };
    vec![
        row("broadcast to 4 peers, 8 B", 5, 1, 8),
        row("broadcast to 4 peers, 64 B", 5, 1, 64),
        row("broadcast to 4 peers, 1 KiB", 5, 1, 1 << 10),
        row("broadcast to 4 peers, 64 KiB", 5, 1, 64 << 10),
        row("broadcast to 4 peers, 1 MiB", 5, 1, 1 << 20),
        row("broadcast to 4 peers, 4 MiB", 5, 1, 4 << 20),
        row("broadcast to 4 peers, 16 MiB", 5, 1, 16 << 20),
        row("broadcast to 32 peers, 64 B", 33, 1, 64),
        row("all five broadcast, 64 B", 5, 5, 64),
        row("one to one, 64 B", 2, 1, 64),
    ]
}

fn gigabit_rows() -> [Row; 3] {
    [("64 B", 64), ("1 KiB", 1 << 10), ("64 KiB", 64 << 10)].map(|(size, message_bytes)| Row {
        name: format!("link of 1 Gbit/s, {size}"),
        traffic: Traffic::Gigabit { message_bytes },
    })
}

fn latency_rows() -> Vec<Row> {
    let paced = [1_000, 3_000, 20_000, 200_000].map(|per_second| Row {
        name: format!("{per_second} round trips per second"),
        traffic: Traffic::Paced { per_second },
    });
    let name = "one round trip after the other".to_owned();
    let mut rows = Vec::from(paced);
    rows.push(Row { name, traffic: Traffic::PingPong });
    rows
}

fn barrier_rows() -> Vec<Row> {
    let row = |servers| Row {
        name: format!("barrier of {servers} servers"),
        traffic: Traffic::Barrier { servers },
    };
    vec![row(2), row(5), row(20)]
}

/// Returns the contenders in the order of their columns.
fn contenders(traffic: Traffic) -> Vec<Contender> {
    let mut contenders = match traffic {
        // With TLS, 33 servers in one process need about a thousand handshakes for each turn.
        Traffic::Flood(Layout { servers: 33.., .. }) => vec![Contender::Library],
        Traffic::Flood(_) | Traffic::Gigabit { .. } => vec![Contender::Library, Contender::Tls],
        Traffic::Paced { .. } | Traffic::PingPong | Traffic::Barrier { .. } => vec![
            Contender::Library,
            Contender::Sleep,
            Contender::Tls,
            Contender::TlsSleep,
            Contender::LibzmqBehindThreads,
        ],
    };
    let is_throughput = matches!(traffic, Traffic::Flood(_) | Traffic::Gigabit { .. });
    if is_throughput && traffic.layout().message_bytes <= batching::MAX_MESSAGE_BYTES {
        contenders.push(Contender::LibzmqBatching);
    }
    #[cfg(feature = "rivals")]
    contenders.extend(rivals_for(traffic).iter().copied().map(Contender::Rival));
    contenders.push(match traffic {
        Traffic::PingPong | Traffic::Barrier { servers: 2 } => Contender::LibzmqPair,
        _ => Contender::Libzmq,
    });
    contenders
}

/// Returns the settings of the rivals that can be the fastest for this traffic. Each takes its own turns.
#[cfg(feature = "rivals")]
fn rivals_for(traffic: Traffic) -> &'static [rivals::Rival] {
    use rivals::{BATCHING, LOW_LATENCY, ONE_WAY, TWO_WAY};

    match traffic {
        Traffic::Flood(Layout { senders: 1, .. }) | Traffic::Gigabit { .. } => &[BATCHING, ONE_WAY],
        // Without batches, zenoh cannot keep up with such rates.
        Traffic::Flood(_) | Traffic::Paced { per_second: 100_000.. } => {
            &[BATCHING, ONE_WAY, TWO_WAY]
        }
        Traffic::Paced { .. } | Traffic::PingPong => &[BATCHING, LOW_LATENCY, ONE_WAY, TWO_WAY],
        // Their inboxes cannot hold back a message that arrives early, for the next barrier.
        Traffic::Barrier { .. } => &[],
    }
}
