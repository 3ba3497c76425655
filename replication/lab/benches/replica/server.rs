//! The process of one server, and the service on `raft-replica`.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use lab::BOUND;
use lab::servers::{Servers, secret_key};
use lab::worker::{self, respond};
use raft_replica::{Bytes, Entry, Pid, Replica, Role, StateMachine};
use serde::{Deserialize, Serialize};

use crate::load::{Load, Service};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Library {
    RaftReplica,
    #[cfg(feature = "openraft")]
    Openraft(crate::openraft::Concurrency),
}

/// The options of `raft-replica`. They do not change openraft.
#[derive(Args, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Options {
    /// Give the servers keys, so that they use TLS. Only for wan, followers, zones and memory
    #[arg(long)]
    pub keys: bool,
}

/// The settings of openraft. They do not change `raft-replica`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Tuning {
    Defaults,
    Load,
}

#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub library: Library,
    pub tuning: Tuning,
    pub options: Options,
    pub command_bytes: usize,
    pub servers: Servers,
    pub pid: u32,
    pub directory: PathBuf,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Applied,
    /// Returns whether this server leads and answered a write.
    WriteIfLeader,
    Run(Load, Duration),
}

pub fn run(setup: &Setup) -> Result<()> {
    let command: Vec<_> = (0..setup.command_bytes).map(|_| fastrand::u8(..)).collect();
    match setup.library {
        Library::RaftReplica => serve(&start_replica(setup)?, &command),
        #[cfg(feature = "openraft")]
        Library::Openraft(concurrency) => {
            let config = match setup.tuning {
                Tuning::Defaults => ::openraft::Config::default(),
                Tuning::Load => crate::openraft::config_for_load(setup.command_bytes),
            };
            let Setup { servers, pid, directory, .. } = setup;
            let server =
                crate::openraft::Server::start(config, concurrency, servers, *pid, directory)?;
            serve(&server, &command)
        }
    }
}

fn start_replica(setup: &Setup) -> Result<Replica<Counter>> {
    let pid = Pid::new(setup.pid);
    let mut servers = setup.servers.clone();
    if setup.options.keys {
        servers = servers.with_keys();
    }
    let mut builder = Replica::builder(&servers.config()?, pid, &setup.directory);
    if setup.options.keys {
        builder = builder.secret_key(secret_key(pid));
    }
    Ok(builder.start(Counter(0))?)
}

fn serve(service: &impl Service, command: &[u8]) -> Result<()> {
    loop {
        match worker::request()? {
            Request::Applied => respond(&service.applied()),
            Request::WriteIfLeader => {
                respond(&(service.is_leader() && service.write(command).is_ok()))
            }
            Request::Run(load, duration) => respond(&load.run(service, command, duration)?),
        }?;
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = Bytes;
    type Response = ();

    fn apply(&mut self, _: Bytes, _: &Entry) {
        self.0 += 1;
    }
}

impl Service for Replica<Counter> {
    fn is_leader(&self) -> bool {
        self.status().role == Role::Leader
    }

    fn applied(&self) -> u64 {
        self.read_local(|counter| counter.0).expect("`apply` cannot fail")
    }

    fn read(&self) -> Result<u64> {
        Ok(Replica::read(self, |counter| counter.0)?)
    }

    fn write(&self, command: &[u8]) -> Result<()> {
        Ok(self.propose(&Bytes::copy_from_slice(command))?)
    }

    fn pipeline(&self, command: &[u8], outstanding: usize, end: Instant) -> Result<Vec<Duration>> {
        let mut latencies = Vec::new();
        let mut window = VecDeque::new();
        loop {
            while window.len() < outstanding && Instant::now() < end {
                window.push_back((Instant::now(), self.submit(&Bytes::copy_from_slice(command))?));
            }
            let Some((started, pending)) = window.pop_front() else { return Ok(latencies) };
            pending.wait(BOUND)?;
            latencies.push(started.elapsed());
        }
    }
}
