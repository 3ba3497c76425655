//! Measures the time from SIGKILL of the leader to the response of `raft-service-client`.

use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use lab::table::{Sample, Table};
use replication_lab::service;
use service_harness::Cluster;

use crate::store::{Client, Put, Role};

const KILLS_PER_ROUND: usize = 3;

/// The kill comes after a random delay up to this one, so that it is not synchronized with the
/// heartbeats.
const MAX_DELAY_MILLIS: u64 = 200;

pub struct Failover {
    cluster: Cluster,
    table: Table,
}

impl Failover {
    pub fn start() -> Result<Self> {
        Ok(Self { cluster: service::on_loopback(&Role::Store)?, table: Table::default() })
    }

    pub fn run_round(&mut self) -> Result<()> {
        for _ in 0..KILLS_PER_ROUND {
            let time = Sample::Time(self.kill_leader()?);
            self.table.record(
                "from SIGKILL of the leader to the response",
                "raft-service-client",
                time,
            );
        }
        Ok(())
    }

    fn kill_leader(&mut self) -> Result<Duration> {
        let leader = self.cluster.settle()?;
        let client = Client::new(self.cluster.urls())?;
        let put = Put { key: "key".to_owned(), value: "value".to_owned() };
        // Afterwards, the client is connected to the leader, and prefers it.
        let revision = client.propose(&put)?;
        thread::sleep(Duration::from_millis(fastrand::u64(..MAX_DELAY_MILLIS)));

        let killed = Instant::now();
        self.cluster.kill(leader)?;
        let next_revision = client.propose(&put)?;
        let time = killed.elapsed();

        ensure!(next_revision == revision + 1, "revision {next_revision} follows {revision}");
        self.cluster.start(leader)?;
        Ok(time)
    }
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.fmt(f)
    }
}
