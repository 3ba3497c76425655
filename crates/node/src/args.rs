//! The arguments of the program.

use std::env;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use raft_cluster::{PROTOCOL_VERSION, Pid, parse_listen};
use raft_keygen::Keygen;

/// Runs the servers of a cluster, and shows the messages that arrive.
///
/// At a terminal, each line that you type is broadcast, and `@3 text` goes to server 3 only. To
/// send the lines of a pipe or a file, pass `--stdin`. The end of the input (Ctrl-D) ends the
/// program.
///
/// With neither a terminal nor `--stdin`, a server broadcasts its `--message` and ends when its
/// peers have finished.
///
/// SIGHUP makes a server read its configuration and its secret key again. The server reports the
/// changes. If either file is invalid, it reports the error and changes nothing.
#[derive(Debug, Parser)]
#[command(name = "node", version = VERSION.as_str(), max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(
    after_help = "Exit status: 0 if all messages were acknowledged, 1 if some may be lost or a \
                        server died, 2 if the arguments or the configuration are wrong."
)]
pub struct Args {
    #[command(subcommand)]
    tool: Option<Tool>,

    #[command(flatten)]
    mode: ModeFlags,

    /// The configuration of the cluster.
    #[arg(long, value_name = "FILE", default_value = "./config.json")]
    pub config: PathBuf,

    /// Where the server listens, such as 0.0.0.0:4001. This overrides the configuration.
    #[arg(long, value_name = "ADDR", conflicts_with = "all")]
    pub listen: Option<String>,

    /// The secret key of the server, or the directory with its `server-N.key`. `--all` needs the
    /// directory.
    #[arg(long, value_name = "FILE")]
    pub secret_key: Option<PathBuf>,

    /// The message to broadcast at the start.
    #[arg(long, value_name = "TEXT", default_value = "hello there")]
    pub message: String,

    /// Send the lines of the standard input even if it is not a terminal. At the end of the input,
    /// keep receiving until the peers have finished too or `--linger` has passed, and then finish.
    #[arg(long)]
    pub stdin: bool,

    /// End when no message has arrived for this many seconds. `never` turns this off.
    #[arg(long, value_name = "SECONDS", default_value = "never", allow_negative_numbers = true)]
    #[arg(value_parser = parse_timeout)]
    pub idle_timeout: Timeout,

    /// How long to wait for an unreachable peer, before returning its messages or exiting. After
    /// SIGINT or SIGTERM, this also limits the wait for reachable peers.
    #[arg(long, value_name = "SECONDS", default_value = "5", allow_negative_numbers = true)]
    #[arg(value_parser = parse_seconds)]
    pub linger: Duration,

    /// Keep running when the peers leave or the input ends, and stop only at a signal. Use this
    /// under a supervisor such as systemd.
    #[arg(long, conflicts_with = "idle_timeout")]
    pub stay: bool,

    /// Serve metrics to Prometheus at `/metrics` on this address, such as 127.0.0.1:9150 or *:9150.
    #[arg(long, value_name = "ADDR", conflicts_with = "all", value_parser = parse_address)]
    pub metrics: Option<SocketAddr>,

    /// Read the configuration and the secret key again whenever they change, as at SIGHUP.
    #[arg(long)]
    pub watch_config: bool,

    /// Write one JSON object per line instead of text.
    #[arg(long)]
    pub json: bool,

    /// Log to stderr in this format. The variable `RUST_LOG` sets the filter, such as
    /// `info,raft_cluster=debug`; the default is `info`. Setting `RUST_LOG` switches the log on
    /// even without this option.
    #[arg(long, value_name = "FORMAT")]
    pub log: Option<LogFormat>,

    /// This process is the child of another `node`, and reads commands from its stdin.
    #[arg(long, hide = true, conflicts_with = "all")]
    pub supervised: bool,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct ModeFlags {
    /// Run the server with this pid. `-pid=N` works too.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pid: Option<u32>,

    /// Run all servers of the configuration, each in a process of its own.
    #[arg(long)]
    all: bool,

    /// Show what the library does: five servers exchange messages while their connections are cut,
    /// and one of them is killed and restarted. This needs no configuration and takes some seconds.
    #[arg(long, exclusive = true)]
    demo: bool,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
enum Tool {
    Keygen(Keygen),
}

/// The versions of the program, of its protocol and of libzmq.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    #[cfg(feature = "zmq")]
    let libzmq = format!("libzmq {}", raft_cluster::libzmq_version());
    #[cfg(not(feature = "zmq"))]
    let libzmq = "without libzmq";
    format!("{} (protocol {PROTOCOL_VERSION}, {libzmq})", env!("CARGO_PKG_VERSION"))
});

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

pub enum Mode<'a> {
    Server(Pid),
    All,
    Demo,
    Keygen(&'a Keygen),
}

impl Args {
    /// Parses the arguments of this process.
    pub fn from_command_line() -> Result<Self, clap::Error> {
        Self::try_parse_from(env::args_os().map(with_two_dashes))
    }

    pub fn mode(&self) -> Mode<'_> {
        match (&self.tool, self.mode.pid) {
            (Some(Tool::Keygen(keygen)), _) => Mode::Keygen(keygen),
            (None, Some(pid)) => Mode::Server(Pid::new(pid)),
            (None, None) if self.mode.demo => Mode::Demo,
            (None, None) => Mode::All,
        }
    }
}

/// Turns `-pid=1` into `--pid=1`. Programs in Go spell their options with one dash, and scripts
/// that start such a program should keep working.
fn with_two_dashes(argument: OsString) -> OsString {
    match argument.to_str() {
        Some(text) if text == "-pid" || text.starts_with("-pid=") => format!("-{text}").into(),
        _ => argument,
    }
}

/// A duration, or `None` for `never`. If the field's type were written as `Option<Duration>`, clap
/// would treat the argument as optional and expect the parser to return a plain `Duration`.
type Timeout = Option<Duration>;

fn parse_timeout(text: &str) -> Result<Timeout, String> {
    match text {
        "never" => Ok(None),
        _ => parse_seconds(text).map(Some).map_err(|error| format!("{error}, or `never`")),
    }
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    parse_listen(text)
        .ok_or("an IP address with a port is expected, such as 127.0.0.1:9150 or *:9150")
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    match text.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(duration)) => Ok(duration),
        _ => Err("a number of seconds is expected, such as 2 or 0.5"),
    }
}
