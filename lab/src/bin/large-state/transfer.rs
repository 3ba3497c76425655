//! Interrupts the transfer to an empty server, and watches its files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::servers::Server;

#[derive(Default)]
pub struct Transfer {
    /// The files seen so far. A transfer that starts over uses a new file.
    pub names: BTreeSet<PathBuf>,
    /// The bytes that the second process wrote during the transfer, beyond the growth of the file.
    pub repeated_bytes: u64,
}

impl Transfer {
    /// Starts a server, and restarts it once this many bytes have arrived. Returns when it is ready.
    pub fn run_interrupted(
        &mut self,
        server: &mut Server,
        config: &Path,
        bytes: u64,
    ) -> Result<()> {
        server.start(config)?;
        server.wait_until("gets a part of the state", |server| {
            ensure!(server.received_snapshots()? == 0, "the transfer was too quick to interrupt");
            Ok(self.observe(server).is_some_and(|stored| stored >= bytes))
        })?;
        server.kill()?;
        let kept = self.observe(server).context("the transfer was too quick to interrupt")?;

        server.start(config)?;
        let mut greatest = kept;
        server.wait_until("gets the rest of the state", |server| {
            let written = server.traffic()?.written_bytes;
            if let Some(stored) = self.observe(server).filter(|stored| *stored > greatest) {
                greatest = stored;
                self.repeated_bytes = written.saturating_sub(stored - kept);
            }
            Ok(server.received_snapshots()? > 0)
        })?;
        ensure!(greatest > kept, "the rest of the transfer was too quick to measure");
        server.await_ready()
    }

    /// Returns how many bytes were received, if a transfer is under way.
    fn observe(&mut self, server: &Server) -> Option<u64> {
        let incoming = server.incoming()?;
        self.names.insert(incoming.name);
        Some(incoming.stored_bytes)
    }
}
