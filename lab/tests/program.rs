//! The program `node`, with keys and with `promtool` (`apt-get install prometheus`).
//!
//! Its other tests are in `node/tests`.

use std::fs;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::LazyLock;

use lab::addresses::free_addresses;
use lab::prometheus::promtool;
use lab::{BOUND, config_text, within};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// The program. It is built at the first use.
static NODE: LazyLock<PathBuf> = LazyLock::new(|| {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--profile", "test", "--package", "node", "--target-dir"]);
    cargo.arg(target).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    assert!(cargo.status().unwrap().success(), "cannot build the program");
    target.join("debug/node")
});

/// A folder with a configuration.
struct Cluster(TempDir);

impl Cluster {
    fn new(total: u32) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let url = |pid| format!("ipc://{}/{pid}", folder.path().display());
        let config = config_text(&(1..=total).map(url).collect::<Vec<_>>());
        fs::write(folder.path().join("config.json"), config).unwrap();
        Self(folder)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&*NODE);
        command.args(arguments).current_dir(self.0.path()).stdin(Stdio::null());
        command
    }

    fn keygen(&self, arguments: &[&str]) {
        let status = self.command(&[&["keygen"], arguments].concat()).status().unwrap();
        assert!(status.success(), "{arguments:?}");
    }

    fn start(&self, arguments: &[&str]) -> Node {
        let mut command = self.command(&[&["--stay"], arguments].concat());
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        Node { process, output }
    }
}

/// A running server. Dropping this kills it.
struct Node {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Node {
    fn await_line(&mut self, text: &str) {
        let mut lines = self.output.by_ref().map(Result::unwrap);
        let found = within(BOUND, text, || lines.any(|line| line.contains(text)));
        assert!(found, "the server ended before it printed {text:?}");
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.process.id().try_into().unwrap()), signal).unwrap();
    }

    /// Makes the server read its files again, and waits until it reports a change of server 2.
    fn reread(&mut self) {
        self.signal(Signal::SIGHUP);
        self.await_line("has read its configuration again: changed 2");
    }

    /// Ends the server, and checks that all its messages were acknowledged.
    fn end(mut self) {
        self.signal(Signal::SIGTERM);
        let status = within(BOUND, "a server to end", || self.process.wait()).unwrap();
        assert!(status.success(), "{status}");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The steps are those of "Rotating a key" in `docs/changing.md`.
#[test]
fn a_key_can_be_rotated_while_the_servers_run() {
    let cluster = Cluster::new(2);
    cluster.keygen(&["--all"]);
    let start = |pid| cluster.start(&["--secret-key=.", pid]);
    let [mut one, mut two] = ["--pid=1", "--pid=2"].map(start);
    one.await_line("peer 2 to all: hello there");
    two.await_line("peer 1 to all: hello there");

    cluster.keygen(&["--pid=2", "--replace"]);
    [&mut one, &mut two].into_iter().for_each(Node::reread);
    let file = |name| cluster.0.path().join(name);
    fs::rename(file("server-2.new.key"), file("server-2.key")).unwrap();
    two.reread();
    cluster.keygen(&["--pid=2", "--retire"]);
    [&mut one, &mut two].into_iter().for_each(Node::reread);

    two.end();
    one.await_line("peer 2 has left");
    one.end();
}

#[test]
fn promtool_accepts_the_metrics() {
    let cluster = Cluster::new(3);
    let address = free_addresses(1).unwrap()[0];
    let mut one = cluster.start(&["--pid=1", "--metrics", &address.to_string()]);
    let _two = cluster.start(&["--pid=2"]);
    one.await_line("peer 2 to all: hello there");
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    let (_, metrics) = response.split_once("\r\n\r\n").unwrap();
    promtool(&["check", "metrics"], metrics);
}
