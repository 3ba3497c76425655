//! Runs `node` in the directory of a site.

mod terminal;

use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use harness::{BOUND, Finished, Process, Site, within_bound};

pub(crate) use self::terminal::Terminal;

pub(crate) const NODE: &str = env!("CARGO_BIN_EXE_node");

/// The ways to run `node` at a site.
pub(crate) trait RunNode {
    /// Returns `node` with these arguments. It leads a process group, so signals also reach its
    /// children.
    fn node_command(&self, arguments: &[&str]) -> Command;

    fn node(&self, arguments: &[&str]) -> Process {
        Process::spawn(&mut self.node_command(arguments))
    }

    /// Starts server `pid`, and waits until it listens.
    fn server(&self, pid: u32, arguments: &[&str]) -> Process {
        let server = self.node(&[&["--pid", &pid.to_string()], arguments].concat());
        server.stdout.until("listens on");
        server
    }

    fn run(&self, line: &str) -> Finished {
        self.node(&line.split_whitespace().collect::<Vec<_>>()).finish()
    }

    /// Runs a command line that must succeed, and returns its stdout.
    #[track_caller]
    fn succeeds(&self, line: &str) -> Vec<String> {
        let Finished { code, stdout, stderr } = self.run(line);
        assert_eq!(code, Some(0), "{line}: {stdout:#?}");
        assert!(stderr.is_empty(), "{line}: {stdout:#?}: {stderr:#?}");
        stdout
    }

    /// Runs a command line that must fail with status 2 and these words on stderr.
    #[track_caller]
    fn refuses(&self, line: &str, words: &str) {
        let Finished { code, stdout, stderr } = self.run(line);
        let error = stderr.join("\n");
        assert_eq!(code, Some(2), "{line}: {error}");
        assert!(stdout.is_empty(), "{line}: {error}: {stdout:#?}");
        assert!(error.starts_with("node: ") && error.contains(words), "{line}: {error}");
    }
}

impl RunNode for Site {
    fn node_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(NODE);
        command.args(arguments).process_group(0);
        command
    }
}

/// Runs `node --all --stay` for three servers, until each receives the greetings of the others.
pub(crate) fn supervised() -> (Site, Process) {
    let site = Site::of(&[1, 2, 3]);
    let node = site.node(&["--all", "--stay"]);
    for _ in 0..6 {
        node.stdout.until("hello there");
    }
    (site, node)
}

/// Starts `node` with a FIFO as its configuration, and waits until it has opened that. Its read
/// hangs until the returned file is closed.
pub(crate) fn start_with_hanging_read(site: &Site, node: &mut Command) -> (Process, File) {
    let path = site.config_file();
    fs::remove_file(&path).unwrap();
    assert!(site.command("mkfifo").arg(&path).status().unwrap().success());
    let node = Process::spawn(node);
    let fifo = within_bound("node opens its configuration", || File::create(path).unwrap());
    (node, fifo)
}

/// Waits until the process at the other end exits.
pub(crate) fn wait_for_the_end_of(mut connection: UnixStream) {
    match connection.set_read_timeout(Some(BOUND)) {
        // macOS refuses this if the other end has closed the connection already. The read cannot
        // block then.
        Err(error) if error.kind() == ErrorKind::InvalidInput => {}
        result => result.unwrap(),
    }
    if let Err(error) = connection.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{connection:?}: {error}");
    }
}

/// Removes the last field of a line of `--json`, which is the time.
pub(crate) fn without_time(line: &str) -> String {
    let (rest, time) = line.rsplit_once(r#","at":"#).unwrap_or_else(|| panic!("no time: {line}"));
    assert!(time.strip_suffix('}').is_some_and(|time| time.parse::<f64>().is_ok()), "{line}");
    format!("{rest}}}")
}
