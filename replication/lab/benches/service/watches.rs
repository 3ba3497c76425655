//! Measures what 10,000 watchers cost the leader, which also gets all writes.

use std::fmt;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use harness::{status_field, try_poll};
use lab::table::{Sample, Table};
use replication_lab::service;
use service_harness::Cluster;

use crate::store::{Query, Role};
use crate::watchers::Watchers;
use crate::wrk::{self, Wrk};

const WATCHERS: usize = 10_000;

/// No watcher looks at these keys.
const OTHER_KEYS: Range<usize> = WATCHERS..2 * WATCHERS;

const WITH: &str = "10,000 watchers";
const WITHOUT: &str = "no watchers";

const SCRAPE_INTERVAL: Duration = Duration::from_millis(100);

pub struct Watches {
    cluster: Cluster,
    wrk: Wrk,
    rates: Table,
    resources: Table,
}

impl Watches {
    pub fn start(wrk: Wrk) -> Result<Self> {
        let cluster = service::on_loopback(&Role::Store)?;
        let mut watches = Self {
            cluster,
            wrk,
            rates: Table::with_baseline(WITHOUT),
            resources: Table::default(),
        };
        let leader = watches.cluster.settle()?;
        watches.write(leader, 0..OTHER_KEYS.end)?;
        Ok(watches)
    }

    pub fn run_round(&mut self) -> Result<()> {
        self.measure("one query", 0..1)?;
        self.measure("distinct queries", 0..WATCHERS)
    }

    /// Spreads the watchers over these keys. Compares writes to these keys and to others with the
    /// same writes before.
    fn measure(&mut self, name: &str, keys: Range<usize>) -> Result<()> {
        let leader = self.cluster.settle()?;
        self.await_watchers(leader, 0)?;
        let changing_alone = self.write(leader, keys.clone())?;
        let quiet_alone = self.write(leader, OTHER_KEYS)?;
        self.record_resources(leader, WITHOUT)?;

        let queries = keys.clone().cycle().take(WATCHERS).map(|key| Query::Value(wrk::key(key)));
        let mut watchers = Watchers::start(self.cluster.address(leader), queries)?;
        let waited = self.await_watchers(leader, WATCHERS);
        // This comes first, since the error of a watcher explains a timeout.
        let unavailable_before = watchers.responses()?.unavailable;
        waited?;
        let quiet = self.write(leader, OTHER_KEYS)?;

        // The first changes answer all watchers at once. The steady state follows.
        self.write(leader, keys.clone())?;
        let answers_before = watchers.responses()?.answers;
        let started = Instant::now();
        let changing = self.write(leader, keys)?;
        let responses = watchers.responses()?;
        let answers = responses.answers - answers_before;
        let answer_rate = Sample::PerSecond(answers as f64 / started.elapsed().as_secs_f64());

        let row = format!("writes per second that change no answer, {name}");
        self.rates.record(&row, WITH, quiet);
        self.rates.record(&row, WITHOUT, quiet_alone);
        let row = format!("writes per second that change an answer, {name}");
        self.rates.record(&row, WITH, changing);
        self.rates.record(&row, WITHOUT, changing_alone);
        self.record_resources(leader, name)?;
        self.resources.record("answers per second to all watchers", name, answer_rate);
        let unavailable = Sample::Count(responses.unavailable - unavailable_before);
        self.resources.record("503s to watchers during the writes", name, unavailable);
        Ok(())
    }

    fn write(&self, leader: u32, keys: Range<usize>) -> Result<Sample> {
        let url = format!("{}/v1/command", self.cluster.url(leader));
        Ok(self.wrk.put(&url, keys)?.rate())
    }

    fn await_watchers(&self, leader: u32, count: usize) -> Result<()> {
        let observe = || {
            thread::sleep(SCRAPE_INTERVAL);
            self.cluster.metric(leader, "raft_service_watchers")
        };
        try_poll(&format!("{count} watchers"), observe, |watchers| *watchers == count as f64)?;
        Ok(())
    }

    fn record_resources(&mut self, leader: u32, column: &str) -> Result<()> {
        let process_id = self.cluster.process(leader)?.id();
        let threads = status_field(process_id, "Threads")?;
        let memory_mib = status_field(process_id, "VmRSS")? >> 10;
        self.resources.record("threads of the server", column, Sample::Count(threads));
        self.resources.record("its resident memory in MiB", column, Sample::Count(memory_mib));
        Ok(())
    }
}

impl fmt::Display for Watches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.rates, self.resources)
    }
}
