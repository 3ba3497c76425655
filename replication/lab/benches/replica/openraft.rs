//! The service on openraft, which leaves the log, the network and the snapshots to its user.

mod log;
mod machine;
mod network;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::TryStreamExt;
use lab::servers::Servers;
use openraft::raft::WriteOption;
use openraft::{Config, ReadPolicy, SnapshotPolicy};
use raft_replica::Bytes;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::runtime::{self, Runtime};

use crate::load::Service;
use log::Log;
use machine::Counter;
use network::Network;

/// No setting is the best for every load, so each takes its own turns. The first one leaves
/// openraft's defaults alone.
pub const SETTINGS: [(&str, Concurrency); 4] = [
    ("1 worker, 1 batch", Concurrency { workers: 1, batches: 1, is_eager: false }),
    ("1 worker, 1 batch, eager", Concurrency { workers: 1, batches: 1, is_eager: true }),
    ("1 worker, 2 batches, eager", Concurrency { workers: 1, batches: 2, is_eager: true }),
    ("2 workers, 2 batches, eager", Concurrency { workers: 2, batches: 2, is_eager: true }),
];

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Concurrency {
    /// The threads of Tokio.
    workers: usize,
    /// How many tasks share the outstanding commands. Each passes its part to one call of
    /// `client_write_many`.
    batches: usize,
    /// Whether the leader replicates entries as soon as it has appended them, at the price of
    /// smaller batches.
    is_eager: bool,
}

openraft::declare_raft_types!(pub Types: D = Command, R = (), Node = ());

type Raft = openraft::Raft<Types, Counter>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Returns settings with large batches, and a snapshot after 64 MiB.
pub fn config_for_load(command_bytes: usize) -> Config {
    let entries_in = |bytes: u64| bytes / (command_bytes as u64 + 64);
    Config {
        // With the default timeouts, two busy cores cause elections.
        heartbeat_interval: 250,
        election_timeout_min: 2_000,
        election_timeout_max: 3_000,
        install_snapshot_timeout: 5_000,
        max_payload_entries: entries_in(1 << 20).min(4_096),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(entries_in(64 << 20)),
        max_in_snapshot_log_to_keep: entries_in(16 << 20),
        ..Config::default()
    }
}

pub struct Server {
    runtime: Runtime,
    raft: Raft,
    counter: Counter,
    batches: usize,
}

impl Server {
    pub fn start(
        config: Config,
        concurrency: Concurrency,
        servers: &Servers,
        pid: u32,
        directory: &Path,
    ) -> Result<Self> {
        let Concurrency { workers, batches, is_eager } = concurrency;
        let config = Config { broadcast_submitted_on_append: Some(is_eager), ..config };
        let runtime =
            runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build()?;
        let log = Log::create(directory)?;
        let counter = Counter::new(directory);
        let config = Arc::new(config.validate()?);
        let network = Network(servers.clone());
        let listener = runtime.block_on(TcpListener::bind(&servers.urls[&pid]))?;
        let raft =
            runtime.block_on(Raft::new(pid.into(), config, network, log, counter.clone()))?;
        runtime.spawn(network::listen(listener, raft.clone()));
        if pid == 1 {
            runtime.block_on(raft.initialize(BTreeSet::from([1, 2, 3])))?;
        }
        Ok(Self { runtime, raft, counter, batches })
    }
}

impl Service for Server {
    fn is_leader(&self) -> bool {
        self.raft.is_leader()
    }

    fn applied(&self) -> u64 {
        self.counter.count()
    }

    fn read(&self) -> Result<u64> {
        self.runtime.block_on(self.raft.ensure_linearizable(ReadPolicy::ReadIndex))?;
        Ok(self.counter.count())
    }

    fn write(&self, command: &[u8]) -> Result<()> {
        self.runtime.block_on(self.raft.client_write(Command(Bytes::copy_from_slice(command))))?;
        Ok(())
    }

    fn pipeline(&self, command: &[u8], outstanding: usize, end: Instant) -> Result<Vec<Duration>> {
        let size = outstanding / self.batches;
        let spawn =
            |_| self.runtime.spawn(write_batches(self.raft.clone(), command.to_vec(), size, end));
        let tasks: Vec<_> = (0..self.batches).map(spawn).collect();
        let latencies = tasks.into_iter().map(|task| self.runtime.block_on(task)?);
        Ok(latencies.collect::<Result<Vec<_>>>()?.concat())
    }
}

async fn write_batches(
    raft: Raft,
    command: Vec<u8>,
    size: usize,
    end: Instant,
) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let started = Instant::now();
        let batch: Vec<_> = (0..size).map(|_| Command(Bytes::copy_from_slice(&command))).collect();
        let mut responses = raft.client_write_many(batch, WriteOption::default()).await?;
        while let Some(response) = responses.try_next().await? {
            response?;
            latencies.push(started.elapsed());
        }
    }
    Ok(latencies)
}
