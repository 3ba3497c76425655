//! Three processes of etcd on loopback.

use std::process::Command;

use anyhow::{Context, Result};
use harness::{Process, free_address, try_poll};
use lab::process::run;
use replication_lab::disk::durable_directory;
use replication_lab::http;
use replication_lab::service::PIDS;
use serde_json::Value;
use tempfile::TempDir;

pub struct Etcd {
    /// Such as "etcd Version: 3.4.23".
    pub version: String,
    urls: Vec<String>,
    _processes: Vec<Process>,
    /// Dropped after the processes.
    _directory: TempDir,
}

impl Etcd {
    pub fn start() -> Result<Self> {
        let about = run(Command::new("etcd").arg("--version"))?;
        let version = about.lines().next().context("etcd has no version")?.to_owned();
        let directory = durable_directory()?;
        let new_url = |_| format!("http://{}", free_address());
        let urls: Vec<_> = (0..PIDS.len()).map(new_url).collect();
        let peer_urls: Vec<_> = (0..PIDS.len()).map(new_url).collect();
        let members: Vec<_> = (0..PIDS.len()).map(|at| format!("{at}={}", peer_urls[at])).collect();

        let mut processes = Vec::new();
        for at in 0..PIDS.len() {
            let mut command = Command::new("etcd");
            command.current_dir(&directory);
            command.args(["--name", &at.to_string()]);
            command.args(["--initial-cluster", &members.join(",")]);
            command.args(["--listen-peer-urls", &peer_urls[at]]);
            command.args(["--initial-advertise-peer-urls", &peer_urls[at]]);
            command.args(["--listen-client-urls", &urls[at]]);
            command.args(["--advertise-client-urls", &urls[at]]);
            // These save it the time for logs, and most of the time for garbage collection.
            command.args(["--logger", "zap", "--log-level", "fatal"]);
            command.env("GOGC", "800");
            processes.push(Process::spawn(&mut command));
        }
        Ok(Self { version, urls, _processes: processes, _directory: directory })
    }

    /// Waits for a leader, and returns its url.
    pub fn leader_url(&self) -> Result<&str> {
        let is_leader = |url: &&String| {
            // A server that does not respond yet is no leader.
            status(url).is_ok_and(|status| status["leader"] == status["header"]["member_id"])
        };
        let find = || Ok(self.urls.iter().find(is_leader));
        let url = try_poll("a leader of etcd", find, Option::is_some)?;
        Ok(url.context("there is no leader")?)
    }

    /// Returns a number that each write increases by one.
    pub fn revision(&self) -> Result<u64> {
        let status = status(self.leader_url()?)?;
        Ok(status["header"]["revision"].as_str().context("there is no revision")?.parse()?)
    }
}

fn status(url: &str) -> Result<Value> {
    let mut response = http::agent().post(format!("{url}/v3/maintenance/status")).send("{}")?;
    Ok(serde_json::from_reader(response.body_mut().as_reader())?)
}
