//! Interrupts the transfer to an empty server, and watches its files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use harness::Cluster;

use crate::servers::{Servers, incoming, received_snapshots, traffic};

#[derive(Default)]
pub struct Transfer {
    /// The files seen so far. A transfer that starts over uses a new file.
    pub names: BTreeSet<PathBuf>,
    /// The bytes that the second process wrote during the transfer, beyond the growth of the file.
    pub repeated_bytes: u64,
}

impl Transfer {
    /// Starts a server, and restarts it once this many bytes have arrived. Returns when it is ready.
    pub fn run_interrupted(&mut self, servers: &mut Servers, pid: u32, bytes: u64) -> Result<()> {
        servers.start(pid)?;
        servers.cluster.retry(|cluster| {
            let has_enough = self.observe(cluster, pid).is_some_and(|stored| stored >= bytes);
            let has_ended = received_snapshots(cluster, pid)? > 0;
            ensure!(has_enough || has_ended, "server {pid} has too little of the state");
            Ok(())
        })?;
        servers.cluster.kill(pid)?;
        let kept = self.observe(&servers.cluster, pid);
        let kept = kept.context("the transfer was too quick to interrupt")?;

        servers.start(pid)?;
        let mut greatest = kept;
        servers.cluster.retry(|cluster| {
            let written = traffic(cluster, pid)?.written_bytes;
            if let Some(stored) = self.observe(cluster, pid).filter(|stored| *stored > greatest) {
                greatest = stored;
                self.repeated_bytes = written.saturating_sub(stored - kept);
            }
            ensure!(
                received_snapshots(cluster, pid)? > 0,
                "server {pid} lacks a part of the state"
            );
            Ok(())
        })?;
        ensure!(greatest > kept, "the rest of the transfer was too quick to measure");
        servers.cluster.await_ready(pid)
    }

    /// Returns how many bytes were received, if a transfer is under way.
    fn observe(&mut self, cluster: &Cluster, pid: u32) -> Option<u64> {
        let incoming = incoming(cluster, pid)?;
        self.names.insert(incoming.name);
        Some(incoming.stored_bytes)
    }
}
