//! The processes of the example `documents`, each in a cgroup of its own, and what the experiment measures of them.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Cluster, Site, configuration, free_address, status_field};
use lab::cgroup::{Cgroup, Limit};
use lab::service::{PIDS, log_file};
use serde_json::json;

use crate::goals::MIB;

pub const MEMORY_LIMIT: u64 = 512 * MIB;

/// The limit for one wait, such as for a transfer of the whole state.
const BOUND: Duration = Duration::from_secs(600);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

pub struct Servers {
    pub cluster: Cluster,
    peer_addresses: [SocketAddr; 3],
    client_addresses: [SocketAddr; 3],
    /// For each server, the peak private memory of any of its processes, in bytes.
    peak_memory: [Arc<AtomicU64>; 3],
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

impl Servers {
    pub fn new(program: PathBuf, site: Site) -> Result<Self> {
        let mut cgroups = Vec::new();
        for pid in PIDS {
            let limit = Limit::Memory { bytes: MEMORY_LIMIT };
            cgroups.push(Cgroup::create(&format!("lab-large-state-{pid}"), limit)?);
        }
        let cluster = Cluster::new(site, move |site, pid| {
            let mut server =
                cgroups[pid as usize - 1].wrap(&site.server_command(&program, pid, &[]));
            // The log has only the output of the latest process.
            let log = File::create(log_file(site, pid)).expect("the site is writable");
            let errors = log.try_clone().expect("a descriptor is free");
            server.env("RUST_LOG", "info").stdout(log).stderr(errors);
            server
        });
        Ok(Self {
            cluster: cluster.with_bound(BOUND),
            peer_addresses: PIDS.map(|_| free_address()),
            client_addresses: PIDS.map(|_| free_address()),
            peak_memory: Default::default(),
        })
    }

    /// Writes the configuration of a cluster of these servers.
    pub fn configure(&self, pids: &[u32]) {
        let site = self.cluster.site();
        let entry = |&pid: &u32| (pid, self.peer_addresses[pid as usize - 1].to_string());
        site.configure(&configuration(&Vec::from_iter(pids.iter().map(entry))));
        let address = |pid| self.client_addresses[pid as usize - 1];
        site.set_info("clients", |pid| json!(address(pid)));
        site.set_info("public_url", |pid| json!(format!("http://{}", address(pid))));
        site.set_info("folder", |pid| json!(site.data(pid)));
    }

    /// Starts a server, and samples its memory until it exits.
    pub fn start(&mut self, pid: u32) -> Result<()> {
        self.cluster.start(pid)?;
        let process_id = self.cluster.process(pid)?.id();
        let peak = Arc::clone(&self.peak_memory[pid as usize - 1]);
        thread::spawn(move || sample_memory(process_id, &peak));
        Ok(())
    }

    /// Returns the peak since the last call.
    pub fn take_peak_memory(&self, pid: u32) -> u64 {
        self.peak_memory[pid as usize - 1].swap(0, Ordering::Relaxed)
    }
}

/// Returns how many checkpoints the current process of a server took.
pub fn checkpoints(cluster: &Cluster, pid: u32) -> Result<usize> {
    count_in_log(cluster, pid, "a snapshot contains all entries")
}

/// Returns how many databases the current process of a server received from a leader.
pub fn received_snapshots(cluster: &Cluster, pid: u32) -> Result<usize> {
    count_in_log(cluster, pid, "the leader has sent a snapshot")
}

pub fn traffic(cluster: &Cluster, pid: u32) -> Result<Traffic> {
    let counters = fs::read_to_string(format!("/proc/{}/io", cluster.process(pid)?.id()))?;
    let counter = |name: &str| -> Result<u64> {
        let value = counters.lines().find_map(|line| line.strip_prefix(name));
        Ok(value.context("the kernel does not count I/O")?.trim().parse()?)
    };
    Ok(Traffic { read_bytes: counter("rchar:")?, written_bytes: counter("wchar:")? })
}

pub fn incoming(cluster: &Cluster, pid: u32) -> Option<Incoming> {
    // The server may create or rename any of these files meanwhile.
    let entries = fs::read_dir(cluster.folder(pid)).ok()?;
    let mut names = entries.flatten().map(|entry| entry.path());
    let name = names.find(|name| name.extension().is_some_and(|it| it == "incoming"))?;
    let stored_bytes = fs::metadata(&name).ok()?.blocks() * 512;
    Some(Incoming { name, stored_bytes })
}

/// Prints the end of a server's log, to explain a failure.
pub fn print_log(cluster: &Cluster, pid: u32) {
    // A server that never started has no log.
    let log = fs::read_to_string(log_file(cluster.site(), pid)).unwrap_or_default();
    let lines: Vec<_> = log.lines().collect();
    let last_lines = &lines[lines.len().saturating_sub(15)..];
    eprintln!("\nthe log of server {pid} ends with:\n{}", last_lines.join("\n"));
}

fn count_in_log(cluster: &Cluster, pid: u32, text: &str) -> Result<usize> {
    Ok(fs::read_to_string(log_file(cluster.site(), pid))?.matches(text).count())
}

/// Runs until the process exits. The kernel keeps no peak of the memory without files.
fn sample_memory(process_id: u32, peak: &AtomicU64) {
    while let Ok(kibibytes) = own_kibibytes(process_id) {
        peak.fetch_max((kibibytes as u64) << 10, Ordering::Relaxed);
        thread::sleep(SAMPLE_INTERVAL);
    }
}

fn own_kibibytes(process_id: u32) -> Result<usize> {
    Ok(status_field(process_id, "RssAnon")? + status_field(process_id, "VmSwap")?)
}
