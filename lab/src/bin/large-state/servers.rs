//! The processes of the example `documents`, each in a cgroup of its own.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::{Process, free_address, status_field};
use lab::cgroup::{Cgroup, Limit};
use lab::http;
use serde_json::{Value, json};

use crate::goals::MIB;

pub const MEMORY_LIMIT: u64 = 512 * MIB;

/// The limit for one wait, such as for a transfer of the whole state.
const BOUND: Duration = Duration::from_secs(600);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct Server {
    pub pid: usize,
    pub folder: PathBuf,
    peer_address: SocketAddr,
    client_address: SocketAddr,
    program: PathBuf,
    /// Receives the output of the latest process.
    log: PathBuf,
    /// The peak private memory of any process of this server, in bytes.
    peak_memory: Arc<AtomicU64>,
    process: Option<Process>,
    /// Dropped after the process.
    cgroup: Cgroup,
}

/// The bytes that a process passed through system calls on files, including those served by the page cache.
pub struct Traffic {
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// The part of a database that was received from the leader so far.
pub struct Incoming {
    /// Differs for each transfer.
    pub name: PathBuf,
    pub stored_bytes: u64,
}

/// Writes the configuration of a cluster of these servers.
pub fn write_config(path: &Path, servers: &[Server]) -> Result<()> {
    let entries: Vec<_> = servers.iter().map(Server::config_entry).collect();
    let config = json!({ "object": { "total": servers.len(), "Servers": entries } });
    Ok(fs::write(path, config.to_string())?)
}

impl Server {
    pub fn new(pid: usize, program: &Path, directory: &Path) -> Result<Self> {
        Ok(Self {
            pid,
            folder: directory.join(format!("server-{pid}")),
            peer_address: free_address(),
            client_address: free_address(),
            program: program.to_owned(),
            log: directory.join(format!("server-{pid}.log")),
            peak_memory: Arc::default(),
            process: None,
            cgroup: Cgroup::create(
                &format!("lab-large-state-{pid}"),
                Limit::Memory { bytes: MEMORY_LIMIT },
            )?,
        })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.client_address)
    }

    pub fn start(&mut self, config: &Path) -> Result<()> {
        let mut command = self.cgroup.command(&self.program);
        command.args(["--pid", &self.pid.to_string(), "--config"]).arg(config);
        let log = File::create(&self.log)?;
        command.env("RUST_LOG", "info").stdout(log.try_clone()?).stderr(log);
        let process = Process::spawn(&mut command);
        let process_id = process.id();
        let peak = Arc::clone(&self.peak_memory);
        thread::spawn(move || sample_memory(process_id, &peak));
        self.process = Some(process);
        Ok(())
    }

    /// Sends SIGKILL. Fails if the process already exited.
    pub fn kill(&mut self) -> Result<()> {
        self.ensure_running()?;
        self.process = None;
        Ok(())
    }

    /// Kills the process, and deletes its data.
    pub fn wipe(&mut self) -> Result<()> {
        self.kill()?;
        Ok(fs::remove_dir_all(&self.folder)?)
    }

    /// Waits for a condition. Fails if the process ends meanwhile.
    pub fn wait_until(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&Self) -> Result<bool>,
    ) -> Result<()> {
        let started = Instant::now();
        while !holds(self)? {
            self.ensure_running()?;
            ensure!(started.elapsed() < BOUND, "server {} never {what}", self.pid);
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    pub fn await_ready(&mut self) -> Result<()> {
        self.wait_until("gets ready", |server| Ok(server.is_ready()))
    }

    fn is_ready(&self) -> bool {
        self.get("/ready").is_ok()
    }

    /// Returns the value of a metric without labels.
    pub fn metric(&self, name: &str) -> Result<i64> {
        let metrics = self.get("/metrics")?;
        let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value: f64 = value.with_context(|| format!("there is no metric {name}"))?.parse()?;
        Ok(value as i64)
    }

    /// Returns how many checkpoints the current process took.
    pub fn checkpoints(&self) -> Result<usize> {
        self.count_in_log("a snapshot contains all entries")
    }

    /// Returns how many databases the current process received from a leader.
    pub fn received_snapshots(&self) -> Result<usize> {
        self.count_in_log("the leader has sent a snapshot")
    }

    /// Returns the peak since the last call.
    pub fn take_peak_memory(&self) -> u64 {
        self.peak_memory.swap(0, Ordering::Relaxed)
    }

    pub fn traffic(&self) -> Result<Traffic> {
        let process = self.process.as_ref().context("the server is down")?;
        let counters = fs::read_to_string(format!("/proc/{}/io", process.id()))?;
        let counter = |name: &str| -> Result<u64> {
            let value = counters.lines().find_map(|line| line.strip_prefix(name));
            Ok(value.context("the kernel does not count I/O")?.trim().parse()?)
        };
        Ok(Traffic { read_bytes: counter("rchar:")?, written_bytes: counter("wchar:")? })
    }

    pub fn incoming(&self) -> Option<Incoming> {
        // The server may create or rename any of these files meanwhile.
        let entries = fs::read_dir(&self.folder).ok()?;
        let mut names = entries.flatten().map(|entry| entry.path());
        let name = names.find(|name| name.extension().is_some_and(|it| it == "incoming"))?;
        let stored_bytes = fs::metadata(&name).ok()?.blocks() * 512;
        Some(Incoming { name, stored_bytes })
    }

    /// Prints the end of the log, to explain a failure.
    pub fn print_log(&self) {
        // A server that never started has no log.
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        let last_lines = &lines[lines.len().saturating_sub(15)..];
        eprintln!("\nthe log of server {} ends with:\n{}", self.pid, last_lines.join("\n"));
    }

    fn ensure_running(&mut self) -> Result<()> {
        let process = self.process.as_mut().context("the server is down")?;
        if let Some(status) = process.exit_status() {
            bail!("server {} has ended with {status}", self.pid);
        }
        Ok(())
    }

    fn count_in_log(&self, text: &str) -> Result<usize> {
        Ok(fs::read_to_string(&self.log)?.matches(text).count())
    }

    fn get(&self, path: &str) -> Result<String> {
        let url = self.url() + path;
        let mut response = http::agent().get(&url).call().context(url)?;
        Ok(response.body_mut().read_to_string()?)
    }

    fn config_entry(&self) -> Value {
        let info = json!({
            "clients": self.client_address,
            "folder": self.folder,
            "public_url": self.url(),
        });
        json!({ "mypid": self.pid, "url": self.peer_address, "info": info })
    }
}

/// Runs until the process exits. The kernel keeps no peak of the memory without files.
fn sample_memory(process_id: u32, peak: &AtomicU64) {
    while let Ok(kibibytes) = own_kibibytes(process_id) {
        peak.fetch_max((kibibytes as u64) << 10, Ordering::Relaxed);
        thread::sleep(POLL_INTERVAL);
    }
}

fn own_kibibytes(process_id: u32) -> Result<usize> {
    Ok(status_field(process_id, "RssAnon")? + status_field(process_id, "VmSwap")?)
}
