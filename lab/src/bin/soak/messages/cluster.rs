//! Controls the processes of the servers, and collects their reports.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use anyhow::{Context, Result};
use harness::try_poll;
use lab::hosts::Hosts;
use lab::network::{self, Machine};
use lab::servers::Servers;
use lab::worker::Worker;
use nix::sys::signal::Signal;
use parking_lot::Mutex;

use super::audit::Epoch;
use super::members::{SERVERS, peers_of};
use super::server::{MAX_MEMORY_BYTES, Report, Request, Setup};
use crate::Workload;

pub struct Cluster {
    machines: Vec<Machine>,
    hosts: Hosts,
    /// The running processes, by the index of their server.
    processes: BTreeMap<usize, Process>,
    /// The latest report of each generation.
    reports: Arc<Mutex<BTreeMap<u32, Report>>>,
    last_generation: u32,
}

struct Process {
    worker: Worker,
    generation: u32,
    peers: [Listing; SERVERS],
}

/// How a process lists a peer.
#[derive(Clone, Copy, Default)]
struct Listing {
    is_by_name: bool,
    is_removed: bool,
    removals: u32,
}

impl Listing {
    fn url(self, peer: usize, machines: &[Machine]) -> String {
        if self.is_by_name { format!("{}:4000", name(peer)) } else { machines[peer].url() }
    }
}

impl Cluster {
    pub fn start() -> Result<Self> {
        let mut cluster = Self {
            machines: network::machines(SERVERS)?,
            hosts: Hosts::new()?,
            processes: BTreeMap::new(),
            reports: Arc::default(),
            last_generation: 0,
        };
        for at in 0..SERVERS {
            cluster.register_name(at)?;
            cluster.start_server(at)?;
        }
        Ok(cluster)
    }

    pub fn machine(&self, at: usize) -> &Machine {
        &self.machines[at]
    }

    pub fn start_server(&mut self, at: usize) -> Result<()> {
        self.last_generation += 1;
        let generation = self.last_generation;
        let mut peers = [Listing::default(); SERVERS];
        for peer in &mut peers[..at] {
            peer.is_by_name = true;
        }
        let urls = (0..SERVERS).map(|peer| peers[peer].url(peer, &self.machines));
        let servers = Servers::at(urls).with_keys_on_request();
        let mut worker =
            self.machines[at].namespace.enter(|| Worker::spawn(&Workload::Messages))?;
        worker.send(&Setup { servers, index: at, generation })?;
        let reports = Arc::clone(&self.reports);
        worker.subscribe(move |report| {
            reports.lock().insert(generation, report);
        });
        self.processes.insert(at, Process { worker, generation, peers });
        Ok(())
    }

    pub fn kill(&mut self, at: usize) -> Result<()> {
        self.processes.remove(&at).context("the server is down")?.worker.kill()
    }

    pub fn signal(&self, at: usize, signal: Signal) -> Result<()> {
        self.processes[&at].worker.signal(signal)
    }

    pub fn register_name(&self, at: usize) -> Result<()> {
        self.hosts.set(&name(at), &[&self.machines[at].address.to_string()])
    }

    pub fn unregister_name(&self, at: usize) -> Result<()> {
        self.hosts.set(&name(at), &[])
    }

    pub fn change_url(&mut self, at: usize, peer: usize) -> Result<()> {
        self.reconfigure(at, peer, |listing| listing.is_by_name = !listing.is_by_name)
    }

    pub fn remove_peer(&mut self, at: usize, peer: usize) -> Result<()> {
        self.reconfigure(at, peer, |listing| {
            listing.removals += u32::from(!listing.is_removed);
            listing.is_removed = true;
        })
    }

    pub fn add_peer(&mut self, at: usize, peer: usize) -> Result<()> {
        self.reconfigure(at, peer, |listing| listing.is_removed = false)
    }

    /// Changes how a server lists a peer, unless the server is down.
    fn reconfigure(&mut self, at: usize, peer: usize, change: fn(&mut Listing)) -> Result<()> {
        let Some(process) = self.processes.get_mut(&at) else { return Ok(()) };
        change(&mut process.peers[peer]);
        let listing = process.peers[peer];
        let url = (!listing.is_removed).then(|| listing.url(peer, &self.machines));
        process.worker.send(&Request::Reconfigure { peer, url })
    }

    /// Waits until all servers hear each other, and lets them exchange their final messages.
    pub fn finish(&mut self) -> Result<()> {
        for (&at, receiver) in &self.processes {
            for peer in peers_of(at) {
                let Process { generation, peers, .. } = &self.processes[&peer];
                let current = Epoch { generation: *generation, removals: peers[at].removals };
                let heard =
                    || Ok(self.reports.lock().get(&receiver.generation).map(|it| it.heard[peer]));
                let what = format!("server {} to hear server {} in {current:?}", at + 1, peer + 1);
                try_poll(&what, heard, |heard| *heard == Some(current))?;
            }
        }
        for process in self.processes.values_mut() {
            process.worker.send(&Request::Finish)?;
        }
        let processes = mem::take(&mut self.processes);
        for process in processes.into_values() {
            process.worker.join()?;
        }
        Ok(())
    }

    pub fn summary(&self) -> String {
        let reports = self.reports.lock();
        let sum = |count: fn(&Report) -> u64| reports.values().map(count).sum::<u64>();
        format!(
            "{} processes sent {} messages, resent {} and received {}; peak memory {} of {} MiB",
            self.last_generation,
            sum(|report| report.sent),
            sum(|report| report.resent),
            sum(|report| report.received),
            reports.values().map(|report| report.memory_bytes >> 20).max().unwrap_or(0),
            MAX_MEMORY_BYTES >> 20,
        )
    }
}

fn name(at: usize) -> String {
    format!("server-{}.test", at + 1)
}
