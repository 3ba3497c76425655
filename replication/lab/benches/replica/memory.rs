//! Measures the memory of servers with the default settings. Their state is a counter, so nearly
//! all of it is the log.

use std::time::Duration;

use anyhow::Result;
use lab::table::{Sample, Table};

use crate::cluster::Cluster;
use crate::load::Load;
use crate::server::{Library, Options, Tuning};
use crate::{LARGE_BYTES, SMALL_BYTES};

/// The clients run this long at a time, so that their own list of latencies stays small.
const SLICE: Duration = Duration::from_millis(200);

/// Each row sends enough commands for two snapshots, because the log is largest just before the
/// second one.
const ROWS: [(&str, Load, usize, u64); 3] = [
    ("commands of 16 B, one at a time", Load::Writers(1), SMALL_BYTES, 350_000),
    ("commands of 16 B, 1,024 outstanding", Load::Outstanding(1_024), SMALL_BYTES, 2_000_000),
    ("commands of 64 KiB, one at a time", Load::Writers(1), LARGE_BYTES, 2_500),
];

pub fn measure(options: Options) -> Result<Table> {
    let mut table = Table::default();
    for (row, load, command_bytes, commands) in ROWS {
        let mut cluster =
            Cluster::on_loopback(Library::RaftReplica, options, Tuning::Defaults, command_bytes)?;
        let mut answered = 0;
        while answered < commands {
            answered += cluster.measure(load, SLICE)?.answered;
        }
        let mut peaks = cluster.peak_mebibytes()?;
        let leader = peaks.remove(cluster.await_leader()?);
        let follower = peaks.into_iter().max().unwrap_or(0);
        table.record(row, "MiB at the leader", Sample::Count(leader));
        table.record(row, "MiB at a follower", Sample::Count(follower));
    }
    Ok(table)
}
