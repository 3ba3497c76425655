//! Compares the rate of writes with that of etcd's JSON gateway.

use std::fmt;
use std::ops::Range;

use anyhow::{Result, bail, ensure};
use lab::table::{Sample, Table};
use replication_lab::service;
use service_harness::Cluster;

use crate::etcd::Etcd;
use crate::store::{Answer, Client, Query, Role};
use crate::wrk::{Outcome, Wrk};

const KEYS: Range<usize> = 0..10_000;
const ROW: &str = "writes per second, 64 connections";

/// Before the first round, each side takes so many turns that do not count.
const WARM_UP_TURNS: usize = 8;

pub struct Writes {
    cluster: Cluster,
    etcd: Etcd,
    wrk: Wrk,
    table: Table,
}

impl Writes {
    pub fn start(wrk: Wrk) -> Result<Self> {
        let cluster = service::on_loopback(&Role::Store)?;
        let mut writes =
            Self { cluster, etcd: Etcd::start()?, wrk, table: Table::with_baseline("etcd") };
        for _ in 0..WARM_UP_TURNS {
            writes.measure_service()?;
            writes.measure_etcd()?;
        }
        Ok(writes)
    }

    /// Takes two turns of each side, in the order A B B A.
    pub fn run_round(&mut self) -> Result<()> {
        let rate = self.measure_service()?;
        self.table.record(ROW, "raft-service", rate);
        self.table.record(ROW, "etcd", self.measure_etcd()?);
        self.table.record(ROW, "etcd", self.measure_etcd()?);
        let rate = self.measure_service()?;
        self.table.record(ROW, "raft-service", rate);
        Ok(())
    }

    fn measure_service(&mut self) -> Result<Sample> {
        let leader = self.cluster.settle()?;
        let url = self.cluster.url(leader);
        let client = Client::new([&url])?;
        let revision = || match client.query(&Query::Revision)? {
            Answer::Revision(revision) => Ok(revision),
            Answer::Value(_) => bail!("the answer does not fit the query"),
        };
        let before = revision()?;
        let outcome = self.wrk.put(&format!("{url}/v1/command"), KEYS)?;
        checked_rate(&outcome, revision()? - before)
    }

    fn measure_etcd(&self) -> Result<Sample> {
        let url = self.etcd.leader_url()?;
        let before = self.etcd.revision()?;
        let outcome = self.wrk.put(&format!("{url}/v3/kv/put"), KEYS)?;
        checked_rate(&outcome, self.etcd.revision()? - before)
    }
}

impl fmt::Display for Writes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n\n{}", self.etcd.version, self.table)
    }
}

/// Fails if a success was not a write. A repeated id would cause that.
fn checked_rate(outcome: &Outcome, applied: u64) -> Result<Sample> {
    ensure!(applied >= outcome.successes, "{} successes, but {applied} writes", outcome.successes);
    Ok(outcome.rate())
}
