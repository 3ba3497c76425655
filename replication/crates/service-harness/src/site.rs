//! Configures and starts the servers of a site that serve clients.

use std::ffi::OsStr;
use std::process::Command;

use harness::{Site, free_address};
use serde_json::json;

use crate::server::Server;

/// The methods of a [`Site`] for `raft-kv` and for services.
pub trait ServiceSite {
    /// Configures servers 1 to `total`. Each keeps its address for clients when it restarts.
    fn with_clients(total: u32) -> Self;

    /// Returns the command for one server, including its key if there is one.
    fn server_command(&self, program: impl AsRef<OsStr>, pid: u32, options: &[&str]) -> Command;

    /// Starts these servers of a service, and waits until all of them are ready.
    fn start_service<const N: usize>(
        &self,
        program: impl AsRef<OsStr>,
        pids: [u32; N],
        options: &[&str],
    ) -> [Server; N];
}

impl ServiceSite for Site {
    fn with_clients(total: u32) -> Self {
        let pids: Vec<_> = (1..=total).collect();
        let site = Self::of(&pids);
        site.set_info("clients", |_| json!(free_address()));
        site.set_info("folder", |pid| json!(site.data(pid)));
        site
    }

    fn server_command(&self, program: impl AsRef<OsStr>, pid: u32, options: &[&str]) -> Command {
        let mut command = self.command(program);
        command.args(["--pid", &pid.to_string(), "--config", "config.json"]).args(options);
        if self.key_file(pid).exists() {
            command.arg("--secret-key").arg(self.key_file(pid));
        }
        command
    }

    #[track_caller]
    fn start_service<const N: usize>(
        &self,
        program: impl AsRef<OsStr>,
        pids: [u32; N],
        options: &[&str],
    ) -> [Server; N] {
        let servers = pids.map(|pid| Server::start(self.server_command(&program, pid, options)));
        for server in &servers {
            server.await_ready();
        }
        servers
    }
}
