//! Runs each recipe of the documentation, and asserts what its text promises. `build.rs` names them.

// A constant or function that "is never used" is a recipe without a test.
#![deny(dead_code)]

mod api;
mod book;
mod counters;
mod pipelines;
mod readme;
mod tutorial;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use harness::{BOUND, Process, Signal, Site, in_shell};
use raft_cluster::{Envelope, Mailbox, Pid, SecretKey, Server};

include!(concat!(env!("OUT_DIR"), "/recipes.rs"));

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREE: Pid = Pid::new(3);

/// The name of a program in the documentation.
#[derive(Clone, Copy)]
struct Program(&'static str);

impl Program {
    fn start(self, site: &Site) -> Process {
        self.start_with(site, &[])
    }

    fn start_with(self, site: &Site, arguments: &[&str]) -> Process {
        Process::spawn(self.command(site).args(arguments))
    }

    /// Starts the program after a line of shell, such as [`PUBLIC_UMASK`].
    fn start_after(self, setup: &str, site: &Site) -> Process {
        Process::spawn(&mut in_shell(setup, &self.command(site)))
    }

    fn command(self, site: &Site) -> Command {
        let mut command = site.command(env!("CARGO_BIN_EXE_recipes"));
        command.env("RECIPE", self.0);
        command
    }
}

/// Lets all users read the files that a program creates, unless the program prevents that.
const PUBLIC_UMASK: &str = "umask 022";

#[track_caller]
fn assert_private(file: &Path) {
    let mode = file.metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "{}", file.display());
}

/// A server that the test plays.
struct Peer {
    mailbox: Mailbox,
    server: Server,
}

impl Peer {
    fn start(site: &Site, pid: Pid) -> Self {
        let mut builder = Server::builder(&site.config(), pid).peer_timeout(BOUND);
        // Only a site with TLS has this file.
        if let Ok(key) = SecretKey::load(site.key_file(pid.as_u32())) {
            builder = builder.secret_key(key);
        }
        let (mailbox, server) = builder.start().unwrap();
        Self { mailbox, server }
    }

    /// Sends a one-way message, as `node` does to greet, and waits until it is in the inbox of `to`.
    fn tell(&self, to: Pid, text: &'static str) {
        self.mailbox.outbox.send(Envelope::to(to, text)).unwrap();
        self.server.flush(to, BOUND).unwrap();
    }

    fn receive(&self) -> Envelope {
        self.mailbox.inbox.recv_timeout(BOUND).unwrap()
    }
}

/// Presses Ctrl-C, and returns the rest of the output. A service handles its inbox before it exits,
/// so this also shows that it has survived all messages.
#[track_caller]
fn stop(service: Process) -> Vec<String> {
    service.signal(Signal::INT);
    await_success(service)
}

/// Returns the rest of the output.
#[track_caller]
fn await_success(mut process: Process) -> Vec<String> {
    let finished = process.finish();
    assert_eq!(finished.code, Some(0), "{}", finished.text());
    finished.stdout
}
