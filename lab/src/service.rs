//! Three processes of a program that is built with `raft-service`.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Site, configuration, free_address, try_poll};
use nix::sys::signal::Signal;
use serde::Serialize;
use serde_json::{Value, json};
use ureq::Agent;

use crate::disk::durable_directory;
use crate::http;
use crate::network::{Machine, Namespace};
use crate::worker::Worker;

pub const SERVERS: usize = 3;

/// A loop of scrapes pauses, so that it leaves the CPU to the servers.
const SCRAPE_INTERVAL: Duration = Duration::from_millis(50);

const REQUEST_LOG: &str = "info,raft_service::requests=debug";

/// The servers are [workers](crate::worker) whose role calls `raft_service::run`. They are indexed from 0.
pub struct Cluster {
    servers: Vec<Server>,
    role: Value,
    /// The format of the request log, if the servers write one.
    log_format: Option<&'static str>,
    agent: Agent,
    /// Dropped after the servers.
    site: Site,
}

struct Server {
    namespace: Option<Namespace>,
    peer_url: String,
    address: SocketAddr,
    worker: Option<Worker>,
}

impl Cluster {
    pub fn on_loopback(role: &impl Serialize) -> Result<Self> {
        Self::start(role, servers_on_loopback(), None)
    }

    /// Starts servers on loopback that log each request to [a file](Self::log_file), as `text` or `json`.
    pub fn with_request_log(role: &impl Serialize, format: &'static str) -> Result<Self> {
        Self::start(role, servers_on_loopback(), Some(format))
    }

    /// Starts the servers on these machines. Call the other methods from a namespace that reaches them.
    pub fn on_machines(role: &impl Serialize, machines: &[Machine; SERVERS]) -> Result<Self> {
        let server = |machine: &Machine| Server {
            namespace: Some(machine.namespace.clone()),
            peer_url: machine.url(),
            address: SocketAddr::from((machine.address, 8080)),
            worker: None,
        };
        Self::start(role, machines.iter().map(server).collect(), None)
    }

    fn start(
        role: &impl Serialize,
        servers: Vec<Server>,
        log_format: Option<&'static str>,
    ) -> Result<Self> {
        let site = Site::from(durable_directory()?);
        let urls: Vec<_> = (1..).zip(servers.iter().map(|it| it.peer_url.clone())).collect();
        site.configure(&configuration(&urls));
        let address = |pid| servers[pid as usize - 1].address;
        site.set_info("clients", |pid| json!(address(pid)));
        site.set_info("public_url", |pid| json!(format!("http://{}", address(pid))));
        site.set_info("folder", |pid| json!(site.data(pid)));
        let role = serde_json::to_value(role)?;
        let mut cluster = Self { servers, role, log_format, agent: http::agent(), site };
        for at in 0..SERVERS {
            cluster.start_server(at)?;
        }
        Ok(cluster)
    }

    /// Returns the address at which a server listens for clients.
    pub fn address(&self, at: usize) -> SocketAddr {
        self.servers[at].address
    }

    pub fn url(&self, at: usize) -> String {
        format!("http://{}", self.address(at))
    }

    pub fn urls(&self) -> Vec<String> {
        (0..SERVERS).map(|at| self.url(at)).collect()
    }

    pub fn worker(&self, at: usize) -> Result<&Worker> {
        self.servers[at].worker.as_ref().context("the server is down")
    }

    pub fn log_file(&self, at: usize) -> PathBuf {
        self.site.path(&format!("{}.out", at + 1))
    }

    pub fn start_server(&mut self, at: usize) -> Result<()> {
        let pid = (at + 1).to_string();
        let config = self.site.config_file().display().to_string();
        let arguments =
            ["--pid", &pid, "--config", &config, "--drain", "1", "--insecure", "--insecure-peers"];
        let output = match self.log_format {
            Some(_) => File::create(self.log_file(at))?.into(),
            None => Stdio::null(),
        };
        let configure = |command: &mut Command| {
            command.args(arguments).stdout(output);
            if let Some(format) = self.log_format {
                command.args(["--log", format]).env("RUST_LOG", REQUEST_LOG);
            }
        };
        let spawn = || Worker::spawn_with(&self.role, configure);
        let worker = match &self.servers[at].namespace {
            Some(namespace) => namespace.enter(spawn)?,
            None => spawn()?,
        };
        self.servers[at].worker = Some(worker);
        Ok(())
    }

    pub fn kill(&mut self, at: usize) -> Result<()> {
        self.take_worker(at)?.kill()
    }

    /// Sends SIGTERM, and waits until the server exits successfully.
    pub fn terminate(&mut self, at: usize) -> Result<()> {
        let worker = self.take_worker(at)?;
        worker.signal(Signal::SIGTERM)?;
        worker.join()
    }

    /// Deletes the data of a server that is down.
    pub fn wipe(&self, at: usize) -> Result<()> {
        Ok(fs::remove_dir_all(self.site.data(at as u32 + 1))?)
    }

    /// Waits until all servers are ready, follow one leader, and can lose a voter. Returns the leader's index.
    pub fn settle(&self) -> Result<usize> {
        let observe = || {
            thread::sleep(SCRAPE_INTERVAL);
            Ok((0..SERVERS).map(|at| self.settled_leader(at)).collect::<Result<Vec<_>>>())
        };
        let agree = |leaders: &Result<Vec<usize>>| {
            leaders.as_ref().is_ok_and(|leaders| leaders.iter().all(|it| *it == leaders[0]))
        };
        let leaders = try_poll("the servers to recover", observe, agree)??;
        Ok(leaders[0])
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, at: usize, name: &str) -> Result<f64> {
        let metrics = self.get(at, "/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("there is no metric {name}"))?.parse()?)
    }

    fn settled_leader(&self, at: usize) -> Result<usize> {
        self.get(at, "/ready")?;
        let tolerance = self.metric(at, "raft_replica_failure_tolerance")?;
        ensure!(tolerance == 1.0, "server {} sees too few voters", at + 1);
        let leader_pid = self.metric(at, "raft_replica_leader")? as usize;
        leader_pid.checked_sub(1).with_context(|| format!("server {} has no leader", at + 1))
    }

    fn get(&self, at: usize, path: &str) -> Result<String> {
        let url = self.url(at) + path;
        let mut response = self.agent.get(&url).call().context(url)?;
        Ok(response.body_mut().read_to_string()?)
    }

    fn take_worker(&mut self, at: usize) -> Result<Worker> {
        self.servers[at].worker.take().context("the server is down")
    }
}

fn servers_on_loopback() -> Vec<Server> {
    let server = |_| Server {
        namespace: None,
        peer_url: free_address().to_string(),
        address: free_address(),
        worker: None,
    };
    (0..SERVERS).map(server).collect()
}
