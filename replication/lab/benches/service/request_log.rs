//! Measures how much the request log lowers the rate of writes.

use std::fs;
use std::ops::Range;

use anyhow::{Result, ensure};
use lab::table::Table;
use replication_lab::service;
use service_harness::Cluster;

use crate::store::Role;
use crate::wrk::Wrk;

const KEYS: Range<usize> = 0..10_000;
const ROW: &str = "writes per second, 64 connections";
const BASELINE: &str = "no request log";

/// Returns a table with one column for each format of the log.
pub fn measure(wrk: Wrk, rounds: usize) -> Result<Table> {
    let mut table = Table::with_baseline(BASELINE);
    let mut formats = [Some("text"), Some("json"), None];
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        for format in formats {
            // Each turn starts a new cluster, so that no side is slowed by a longer history than
            // the others.
            let mut cluster = match format {
                Some(format) => service::with_request_log(&Role::Store, format)?,
                None => service::on_loopback(&Role::Store)?,
            };
            let leader = cluster.settle()?;
            let outcome = wrk.put(&format!("{}/v1/command", cluster.url(leader)), KEYS)?;
            table.record(ROW, format.unwrap_or(BASELINE), outcome.rate());
            if format.is_some() {
                check_log(cluster, leader, outcome.successes)?;
            }
        }
        formats.rotate_left(1);
    }
    Ok(table)
}

/// Fails unless each write was logged, because a server that drops lines would look too fast.
fn check_log(mut cluster: Cluster, leader: u32, writes: u64) -> Result<()> {
    cluster.terminate(leader)?;
    let log = fs::read_to_string(service::log_file(cluster.site(), leader))?;
    let lines = log.matches("/v1/command").count() as u64;
    ensure!(lines >= writes, "{writes} writes, but {lines} lines in the log");
    Ok(())
}
