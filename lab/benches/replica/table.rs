//! Measures in turns, and prints the table.

use std::io::{self, Write};
use std::time::Duration;

use lab::Result;

use super::etcd::Etcd;
use super::floor::Floor;
use super::idle::processor_seconds;
use super::rows::{ROWS, Row, Unit};
use super::servers::Servers;
use super::work::percentile;
use crate::Args;

/// The figures of all turns. Each turn has a list: a rate, or a median and a 99th percentile.
type Turns = Vec<Vec<f64>>;

#[derive(Default)]
struct Results {
    disk: Turns,
    round_trip: Turns,
    quorum: Turns,
    /// For each row, what `raft-replica` and etcd reached.
    rows: Vec<(&'static Row, Turns, Turns)>,
}

pub fn run(args: &Args) -> Result<()> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut floor = Floor::start(folder.path())?;
    let mut servers = Servers::start(folder.path())?;
    let etcd = if args.alone { None } else { Some(Etcd::start(folder.path())?) };
    let lasts = Duration::from_secs_f64(args.seconds);
    let rows = ROWS.iter().filter(|row| row.name.contains(&args.rows));
    let mut results = Results::default();
    results.rows.extend(rows.map(|row| (row, Vec::new(), Vec::new())));
    for turn in 1..=args.turns {
        writeln!(io::stderr(), "turn {turn} of {}", args.turns)?;
        results.disk.push(floor.disk(lasts / 2)?);
        results.round_trip.push(floor.round_trip(lasts / 2)?);
        results.quorum.push(floor.quorum(lasts)?);
        for (row, replica, other) in &mut results.rows {
            replica.push(servers.work(row.at, row.work, lasts)?);
            if let Some(etcd) = etcd.as_ref().filter(|_| row.is_compared) {
                other.push(etcd.work(row.at, row.work, lasts)?);
            }
        }
    }
    results.write(&mut io::stdout())?;
    if let Some(seconds) = args.idle {
        let etcd = etcd.as_ref().map_or_else(Vec::new, Etcd::process_ids);
        let processes = [servers.process_ids(), etcd];
        let [replica, etcd] = processor_seconds(processes, Duration::from_secs(seconds))?;
        let (replica, etcd) = (replica * 1e3, etcd * 1e3);
        let name = format!("processor time of three idle servers in {seconds} s");
        writeln!(io::stdout(), "{name:<50} {replica:>9.0} ms {etcd:>9.0} ms")?;
    }
    Ok(())
}

impl Results {
    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        writeln!(out, "{:<50} {:>12} {:>12} {:>7}", "", "raft-replica", "etcd", "ratio")?;
        for (row, replica, etcd) in &self.rows {
            write_line(out, row.name, row.unit, replica, etcd, 0)?;
            if row.unit == Unit::Seconds {
                write_line(out, "    99th percentile", row.unit, replica, etcd, 1)?;
            }
        }
        let [disk, round_trip] = [&self.disk, &self.round_trip].map(|turns| median(turns, 0));
        for (name, figure) in [
            ("one small write to the disk with fdatasync", disk),
            ("one round trip of raft-cluster", round_trip),
            ("1.5 times both", 1.5 * (disk + round_trip)),
            ("the messages and writes of three servers alone", median(&self.quorum, 0)),
        ] {
            writeln!(out, "{name:<50} {:>12}", show(Unit::Seconds, figure))?;
        }
        Ok(())
    }
}

fn write_line(
    out: &mut impl Write,
    name: &str,
    unit: Unit,
    replica: &Turns,
    etcd: &Turns,
    at: usize,
) -> io::Result<()> {
    let [replica, etcd] = [replica, etcd].map(|turns| median(turns, at));
    write!(out, "{name:<50} {:>12}", show(unit, replica))?;
    if etcd.is_finite() {
        write!(out, " {:>12} {:>7.2}", show(unit, etcd), replica / etcd)?;
    }
    writeln!(out)
}

/// Returns the median of one figure over all turns.
fn median(turns: &Turns, at: usize) -> f64 {
    percentile(&mut turns.iter().map(|figures| figures[at]).collect::<Vec<_>>(), 50)
}

fn show(unit: Unit, figure: f64) -> String {
    match unit {
        Unit::PerSecond => format!("{figure:.0} /s"),
        Unit::Seconds => format!("{:.0} µs", figure * 1e6),
    }
}
