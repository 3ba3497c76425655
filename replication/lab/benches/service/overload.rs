//! Measures how much of its best rate the service delivers at three times the load that saturates
//! one resource.

mod clients;
mod rows;
mod servers;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use lab::network::machines;
use lab::process::isolate_mounts;
use tokio::runtime;

use self::clients::{Clients, LoadReport};
use self::rows::Row;
use self::servers::Servers;

const OVERLOAD_FACTOR: f64 = 3.0;
const MIN_RATIO: f64 = 0.8;

/// If the best rate uses less than this share of the limited resource, something else is the
/// bottleneck.
const MIN_UTILIZATION: f64 = 0.6;

/// Clients that start their requests later than this lack CPU time, and do not offer the intended
/// load.
const MAX_LATENESS: Duration = Duration::from_secs(1);

/// The numbers of connections that search for the saturation rate, each for [`SATURATION_TIME`].
const SATURATION_CONNECTIONS: [usize; 2] = [4, 16];
const SATURATION_TIME: Duration = Duration::from_secs(3);

const FULL_LOAD_WARM_UP: Duration = Duration::from_secs(2);
const FULL_LOAD_TIME: Duration = Duration::from_secs(6);

/// This exceeds the patience of the clients, so the number of waiting requests no longer grows.
const OVERLOAD_WARM_UP: Duration = Duration::from_secs(10);
const OVERLOAD_TIME: Duration = Duration::from_secs(18);

#[derive(clap::Args)]
pub struct Options {
    /// The rows of `overload` [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// The build of `costly-service` that `overload` measures
    #[arg(long, value_name = "FILE", default_value = env!("CARGO_BIN_EXE_costly-service"))]
    program: PathBuf,
}

/// The results of one row. LoadReport are per second.
struct Measurement {
    saturation: f64,
    full_load: LoadReport,
    overload: LoadReport,
}

/// Prints each row as soon as it is measured, and fails at the end if one missed the goal.
pub fn run(options: &Options) -> Result<()> {
    isolate_mounts()?;
    let rows = if options.rows.is_empty() { Row::value_variants() } else { &options.rows };
    println!(
        "| per second | limit | saturation | served at 1x | served at 3x | of the best rate | refused at 3x | given up at 3x | median time at 3x |"
    );
    println!("|---|---|---|---|---|---|---|---|---|");
    let mut misses = Vec::new();
    for &row in rows {
        let measurement = measure(row, options).with_context(|| format!("cannot measure {row}"))?;
        measurement.print(row);
        if let Err(miss) = measurement.check(row) {
            misses.push(format!("{row}: {miss}"));
        }
    }
    ensure!(misses.is_empty(), "{}", misses.join("\n"));
    Ok(())
}

fn measure(row: Row, options: &Options) -> Result<Measurement> {
    let workload = row.workload();
    let machines = machines(2)?;
    let server_machine = &machines[0];
    let client_machine = &machines[1];
    let mut servers = Servers::start(&options.program, &workload, server_machine, client_machine)?;

    client_machine.namespace.enter(|| {
        let clients = Clients::new(&workload, servers.await_leader()?, servers.certificate())?;
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(apply_loads(&clients))
    })
}

async fn apply_loads(clients: &Clients) -> Result<Measurement> {
    let mut saturation = 0.0;
    for connections in SATURATION_CONNECTIONS {
        let rate = clients.closed_loop(connections, SATURATION_TIME).await;
        saturation = rate.max(saturation);
    }
    ensure!(saturation > 0.0, "no request succeeds: {}", clients.last_failure());

    let full_load = clients.open_loop(saturation, FULL_LOAD_WARM_UP, FULL_LOAD_TIME).await;
    let offered = OVERLOAD_FACTOR * saturation.max(full_load.served);
    let overload = clients.open_loop(offered, OVERLOAD_WARM_UP, OVERLOAD_TIME).await;
    Ok(Measurement { saturation, full_load, overload })
}

impl Measurement {
    fn best_rate(&self) -> f64 {
        self.saturation.max(self.full_load.served)
    }

    fn ratio(&self) -> f64 {
        self.overload.served / self.best_rate()
    }

    fn print(&self, row: Row) {
        let limit = row.workload().max_rate().map_or(String::new(), |rate| format!("{rate:.1}"));
        let LoadReport { served, refused, given_up, latency, .. } = self.overload;
        println!(
            "| {row} | {limit} | {:.1} | {:.1} | {served:.1} | **{:.2}** | {refused:.1} | {given_up:.1} | {:.1} s |",
            self.saturation,
            self.full_load.served,
            self.ratio(),
            latency.as_secs_f64(),
        );
    }

    fn check(&self, row: Row) -> Result<()> {
        let lateness = self.overload.max_lateness;
        ensure!(
            lateness < MAX_LATENESS,
            "the clients have fallen {lateness:.1?} behind their schedule"
        );
        if let Some(max_rate) = row.workload().max_rate() {
            let utilization = self.best_rate() / max_rate;
            ensure!(
                utilization >= MIN_UTILIZATION,
                "the best rate is only {utilization:.2} of the limit, so something else is the bottleneck"
            );
        }
        // These clients fill the line with the first part of each body, which no server can refuse.
        if row == Row::LineEagerUploads {
            return Ok(());
        }
        let ratio = self.ratio();
        ensure!(ratio >= MIN_RATIO, "the service delivers only {ratio:.2} of its best rate");
        Ok(())
    }
}
