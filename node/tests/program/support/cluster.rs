//! A configuration in a temporary directory, and `node` run there.

use std::fs;
use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::json;
use tempfile::TempDir;

use super::{Finished, Process, TIMEOUT};

pub(crate) struct Cluster {
    directory: TempDir,
}

impl Cluster {
    /// Configures these servers.
    pub(crate) fn of(pids: &[u32]) -> Self {
        let cluster = Self::empty();
        cluster.list(pids);
        cluster
    }

    /// Creates a directory without a configuration.
    pub(crate) fn empty() -> Self {
        Self { directory: tempfile::tempdir().unwrap() }
    }

    /// Runs `node --all --stay` for three servers, until each has the greetings of the others.
    pub(crate) fn supervised() -> (Self, Process) {
        let cluster = Self::of(&[1, 2, 3]);
        let node = cluster.node(&["--all", "--stay"]);
        for _ in 0..6 {
            node.stdout.until("hello there");
        }
        (cluster, node)
    }

    /// Configures these servers, each with a socket in the directory.
    pub(crate) fn list(&self, pids: &[u32]) {
        let urls: Vec<_> = pids.iter().map(|&pid| (pid, self.ipc(pid))).collect();
        self.configure(&configuration(&urls));
    }

    /// Replaces the configuration atomically.
    pub(crate) fn configure(&self, text: &str) {
        let new = self.path("config.json.new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.config()).unwrap();
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.path("config.json")
    }

    pub(crate) fn ipc(&self, pid: u32) -> String {
        format!("ipc://{}", self.socket(pid).display())
    }

    pub(crate) fn socket(&self, pid: u32) -> PathBuf {
        self.path(&pid.to_string())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns `node` with these arguments, to be run in the directory with an empty stdin.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_node"));
        command.current_dir(self.directory.path()).args(arguments).env_remove("RUST_LOG");
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        command
    }

    pub(crate) fn node(&self, arguments: &[&str]) -> Process {
        Process::spawn(&mut self.command(arguments))
    }

    /// Runs a command line that must succeed, and returns its stdout.
    #[track_caller]
    pub(crate) fn succeeds(&self, line: &str) -> Vec<String> {
        let Finished { code, stdout, stderr } = self.run(line);
        assert_eq!(code, Some(0), "{line}: {stdout:#?}");
        assert!(stderr.is_empty(), "{line}: {stdout:#?}: {stderr:#?}");
        stdout
    }

    /// Runs a command line that must fail with status 2 and these words on stderr.
    #[track_caller]
    pub(crate) fn refuses(&self, line: &str, words: &str) {
        let Finished { code, stdout, stderr } = self.run(line);
        let error = stderr.join("\n");
        assert_eq!(code, Some(2), "{line}: {error}");
        assert!(stdout.is_empty(), "{line}: {error}: {stdout:#?}");
        assert!(error.starts_with("node: ") && error.contains(words), "{line}: {error}");
    }

    pub(crate) fn run(&self, line: &str) -> Finished {
        self.node(&line.split_whitespace().collect::<Vec<_>>()).finish()
    }

    /// Starts server `pid`, and waits until it listens.
    pub(crate) fn server(&self, pid: u32, arguments: &[&str]) -> Process {
        let server = self.node(&[&["--pid", &pid.to_string()], arguments].concat());
        server.stdout.until("listens on");
        server
    }
}

/// Returns a configuration with these pids and urls.
pub(crate) fn configuration(urls: &[(u32, String)]) -> String {
    let servers: Vec<_> = urls.iter().map(|(pid, url)| json!({"mypid": pid, "url": url})).collect();
    json!({"object": {"total": servers.len(), "Servers": servers}}).to_string()
}

/// Waits until the process at the other end has ended.
pub(crate) fn wait_for_the_end_of(mut connection: UnixStream) {
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    if let Err(error) = connection.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{connection:?}: {error}");
    }
}
