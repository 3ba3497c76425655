//! The servers of a test, and the working directory of their operator.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use raft_replica::{Config, Entry, Pid, Replica, SecretKey, StateMachine};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Much longer than anything takes here.
pub const TIMEOUT: Duration = Duration::from_secs(60);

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

/// A working directory with `config.json`. The data directory of each server is its pid.
pub struct Site(tempfile::TempDir);

/// The exit status of a command, and its stderr followed by its stdout.
struct Ending {
    status: Option<i32>,
    text: String,
}

impl Site {
    pub fn new(pids: &[u32]) -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        site.list(pids);
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub fn url(&self, pid: u32) -> String {
        format!("ipc://{}/{pid}.ipc", self.0.path().display())
    }

    pub fn list(&self, pids: &[u32]) {
        let servers: Value =
            pids.iter().map(|&pid| json!({"mypid": pid, "url": self.url(pid)})).collect();
        let config = json!({"object": {"total": pids.len(), "Servers": servers}});
        self.write("config.json", &config.to_string());
    }

    pub fn config(&self) -> Config {
        Config::load(self.path("config.json")).unwrap()
    }

    pub fn start(&self, pid: u32) -> Replica<Counter> {
        let config = self.config();
        let mut builder = Replica::builder(&config, Pid::new(pid), self.path(&pid.to_string()));
        if config.public_key(Pid::new(pid)).is_some() {
            let key = SecretKey::load(self.path(&format!("server-{pid}.key"))).unwrap();
            builder = builder.secret_key(key);
        }
        builder.timeout(TIMEOUT).start(Counter::default()).unwrap()
    }

    /// Starts all listed servers, and waits until they are ready.
    pub fn start_all(&self) -> Vec<Replica<Counter>> {
        let pids = self.config().pids().to_vec();
        let mut servers = Vec::new();
        for pid in &pids {
            servers.push(self.start(pid.as_u32()));
        }
        for pid in &pids {
            self.until(&format!("-d {pid} ready"), 0, "yes");
        }
        servers
    }

    pub fn command(&self, args: &str) -> Command {
        let mut command = Command::new(RAFTCTL);
        command.args(with_timeout(args).split(' '));
        command.current_dir(&self.0).env_remove("CLICOLOR_FORCE");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn stdout(&self, args: &str) -> String {
        let output = self.command(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub fn expect(&self, args: &str, status: i32, part: &str) {
        expect_end(self.command(args).spawn().unwrap(), status, part);
    }

    /// Repeats a command until it ends with this status and text.
    #[track_caller]
    pub fn until(&self, args: &str, status: i32, part: &str) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let ending = Ending::of(self.command(args).spawn().unwrap());
            if ending.matches(status, part) {
                return ending.text;
            }
            assert!(Instant::now() < deadline, "{}", ending.text);
        }
    }

    /// Starts a command at a terminal. This needs `script` of util-linux.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    pub fn at_terminal(&self, args: &str) -> Terminal {
        let args = with_timeout(args);
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &format!("'{RAFTCTL}' {args}")]);
        script.arg("/dev/null").current_dir(&self.0);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let screen = BufReader::new(child.stdout.take().unwrap());
        Terminal { child, screen }
    }
}

/// Adds [`TIMEOUT`] to a command for a server, unless it has its own. The default may be too short for a busy machine.
fn with_timeout(args: &str) -> String {
    if args.starts_with("-d ") && !args.contains("--timeout") {
        format!("{args} --timeout {}s", TIMEOUT.as_secs())
    } else {
        args.to_owned()
    }
}

#[track_caller]
pub fn expect_end(child: Child, status: i32, part: &str) {
    let ending = Ending::of(child);
    assert!(ending.matches(status, part), "{:?}: {}", ending.status, ending.text);
}

/// Checks a condition again and again, until it holds.
#[track_caller]
pub fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline);
        std::thread::yield_now();
    }
}

impl Ending {
    fn of(child: Child) -> Self {
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        assert!(!text.contains(['\x1b', '\r']), "{text:?} is for a terminal");
        Self { status: output.status.code(), text }
    }

    fn matches(&self, status: i32, part: &str) -> bool {
        self.status == Some(status) && self.text.contains(part)
    }
}

pub struct Terminal {
    child: Child,
    screen: BufReader<ChildStdout>,
}

#[cfg_attr(not(target_os = "linux"), expect(dead_code))]
impl Terminal {
    /// Reads lines until one has this text.
    #[track_caller]
    pub fn expect(&mut self, part: &str) {
        let mut shown = String::new();
        while !shown.contains(part) {
            let length = self.screen.read_line(&mut shown).unwrap();
            assert!(length > 0, "{shown}");
        }
    }

    pub fn answer(&mut self, line: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    #[track_caller]
    pub fn expect_end(mut self, status: i32, part: &str) {
        self.expect(part);
        assert_eq!(self.child.wait().unwrap().code(), Some(status));
    }
}
