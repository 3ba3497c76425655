//! Servers in this process, and `raftctl` in their directory.

use std::process::{Command, Stdio};

use harness::{BOUND, Finished, Process, Site, poll};
use raft_replica::{Entry, Pid, Replica, SecretKey, StateMachine};
use serde::{Deserialize, Serialize};

const RAFTCTL: &str = env!("CARGO_BIN_EXE_raftctl");

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, add: u64, _: &Entry) -> u64 {
        self.0 += add;
        self.0
    }
}

/// The actions of an operator at a site.
pub trait Operate {
    fn start(&self, pid: u32) -> Replica<Counter>;

    /// Starts all listed servers, and waits until they are ready.
    fn start_all(&self) -> Vec<Replica<Counter>>;

    /// Returns `raftctl` with arguments that are separated by spaces.
    fn raftctl(&self, args: &str) -> Command;

    /// Starts a command at a terminal, whose screen is the stdout of the process. This needs
    /// `script` of util-linux.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    fn at_terminal(&self, args: &str) -> Process;

    fn spawn(&self, args: &str) -> Process {
        Process::spawn(&mut self.raftctl(args))
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    fn stdout(&self, args: &str) -> String {
        let finished = self.spawn(args).finish();
        assert_eq!(finished.code, Some(0), "{finished:#?}");
        finished.stdout.join("\n")
    }

    /// Runs a command that must end with this status and text.
    #[track_caller]
    fn expect(&self, args: &str, status: i32, part: &str) {
        expect_end(self.spawn(args), status, part);
    }

    /// Repeats a command until it ends with this status and text, and returns its whole output.
    #[track_caller]
    fn until(&self, args: &str, status: i32, part: &str) -> String {
        poll(part, || self.spawn(args).finish(), |finished| matches(finished, status, part)).text()
    }
}

impl Operate for Site {
    fn start(&self, pid: u32) -> Replica<Counter> {
        let config = self.config();
        let mut builder = Replica::builder(&config, Pid::new(pid), self.data(pid));
        if config.public_key(Pid::new(pid)).is_some() {
            builder = builder.secret_key(SecretKey::load(self.key_file(pid)).unwrap());
        }
        builder.timeout(BOUND).start(Counter::default()).unwrap()
    }

    fn start_all(&self) -> Vec<Replica<Counter>> {
        let config = self.config();
        let servers = config.pids().iter().map(|pid| self.start(pid.as_u32())).collect();
        for pid in config.pids() {
            self.until(&format!("-d {pid} ready"), 0, "yes");
        }
        servers
    }

    fn raftctl(&self, args: &str) -> Command {
        let mut command = self.command(RAFTCTL);
        command.args(with_timeout(args).split(' '));
        command
    }

    fn at_terminal(&self, args: &str) -> Process {
        let line = format!("'{RAFTCTL}' {}", with_timeout(args));
        let mut script = self.command("script");
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        Process::spawn(script.stdin(Stdio::piped()))
    }
}

/// Adds [`BOUND`] to a command for a server, unless it sets its own timeout. The default may be too
/// short for a busy machine.
fn with_timeout(args: &str) -> String {
    if args.starts_with("-d ") && !args.contains("--timeout") {
        format!("{args} --timeout {}s", BOUND.as_secs())
    } else {
        args.to_owned()
    }
}

#[track_caller]
pub fn expect_end(mut process: Process, status: i32, part: &str) {
    let finished = process.finish();
    assert!(matches(&finished, status, part), "{finished:#?}");
}

#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
#[track_caller]
pub fn expect_end_at_terminal(mut terminal: Process, status: i32, part: &str) {
    terminal.stdout.until(part);
    assert_eq!(terminal.finish().code, Some(status));
}

fn matches(finished: &Finished, status: i32, part: &str) -> bool {
    let text = finished.text();
    assert!(!text.contains(['\x1b', '\r']), "{text:?} is for a terminal");
    finished.code == Some(status) && text.contains(part)
}
