//! Processes that serve clients.

use std::process::Command;

use harness::{Process, poll};

use crate::http::get;

/// A process of `raft-kv`, or of a program that is built with `raft-service`.
pub struct Server {
    /// The current process.
    pub process: Process,
    /// Where the server listens for clients. For `raft-kv`, this is an address without a scheme.
    pub url: String,
    command: Command,
}

impl Server {
    /// Runs a command from [`server_command`](crate::ServiceSite::server_command), and waits until
    /// it listens.
    #[track_caller]
    pub fn start(mut command: Command) -> Self {
        let process = Process::spawn(&mut command);
        let url = await_url(&process);
        Self { process, url, command }
    }

    /// Kills the process unless it already exited, starts a new one, and waits until the new one
    /// listens.
    #[track_caller]
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = Process::spawn(&mut self.command);
        self.url = await_url(&self.process);
    }

    /// Waits until a service answers `/ready` with 200.
    #[track_caller]
    pub fn await_ready(&self) {
        poll("a ready server", || get("/ready").send(&self.url), |response| response.status == 200);
    }
}

#[track_caller]
fn await_url(process: &Process) -> String {
    process.stdout.after("waits for clients at ")
}
