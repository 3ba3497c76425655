//! Compares calls that arrive at a follower with calls at the leader.
//!
//! Only `raft-replica` takes part, since openraft leaves the forwarding of calls to its user.

use std::time::Duration;

use anyhow::Result;
use lab::network;
use lab::table::{Sample, Table};

use crate::cluster::{Cluster, Target};
use crate::load::Load;
use crate::server::{Library, Options, Tuning};
use crate::{SMALL_BYTES, WARM_UP};

/// The round trip between the zones of a region.
const ROUND_TRIP: Duration = Duration::from_millis(2);

const AT_FOLLOWER: &str = "at a follower";
const AT_LEADER: &str = "at the leader";

pub fn measure_on_loopback(rounds: usize, options: Options, duration: Duration) -> Result<Table> {
    let start =
        || Cluster::on_loopback(Library::RaftReplica, options, Tuning::Defaults, SMALL_BYTES);
    measure("on loopback", start, rounds, duration)
}

pub fn measure_across_zones(rounds: usize, options: Options, duration: Duration) -> Result<Table> {
    let machines = network::machines(3)?;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        machines[one].delay(&machines[other], ROUND_TRIP / 2)?;
    }
    let start = || Cluster::on_machines(&machines, options, SMALL_BYTES);
    measure("round trip of 2 ms", start, rounds, duration)
}

/// Lets the two targets take turns in alternating order, each time with a new cluster.
fn measure(
    links: &str,
    start: impl Fn() -> Result<Cluster>,
    rounds: usize,
    duration: Duration,
) -> Result<Table> {
    let mut table = Table::with_baseline(AT_LEADER);
    let mut columns = [(AT_FOLLOWER, Target::Follower), (AT_LEADER, Target::Leader)];
    for _ in 0..rounds {
        for (column, target) in columns {
            let mut cluster = start()?;
            cluster.measure_at(target, Load::Writers(1), WARM_UP)?;
            let reader = cluster.measure_at(target, Load::Readers(1), duration)?;
            let readers = cluster.measure_at(target, Load::Readers(64), duration)?;
            let writer = cluster.measure_at(target, Load::Writers(1), duration)?;
            let writers = cluster.measure_at(target, Load::Writers(64), duration)?;
            for (row, sample) in [
                ("a linearizable read, one client", Sample::Time(reader.median)),
                ("reads per second, 64 threads", Sample::PerSecond(readers.per_second)),
                ("a write, one client", Sample::Time(writer.median)),
                ("writes per second, 64 threads", Sample::PerSecond(writers.per_second)),
            ] {
                table.record(&format!("{row}, {links}"), column, sample);
            }
        }
        columns.rotate_left(1);
    }
    Ok(table)
}
