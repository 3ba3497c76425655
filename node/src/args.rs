//! The arguments of the program.

use std::net::SocketAddr;
use std::num::ParseFloatError;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::{Duration, TryFromFloatSecsError};

use clap::{Args, Parser, Subcommand};
use raft_cluster::Pid;
use raft_keygen::Keygen;
use thiserror::Error;

use crate::log::LogFormat;
use crate::output::Format;

/// Runs the servers of a cluster, and shows the messages that arrive.
///
/// At a terminal, a line typed is broadcast, `@3 text` goes to server 3, and the end of input (Ctrl-D) makes
/// the program leave. Without a terminal, a server broadcasts its message and ends when its peers have left.
///
/// SIGHUP makes a server read its configuration and its secret key again. It reports what has changed. If
/// something is wrong, it reports the error and changes nothing.
#[derive(Debug, Parser)]
#[command(name = "node", version = VERSION.as_str())]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(
    after_help = "Exit status: 0 if all messages were acknowledged, 1 if some were not or a \
                        server died, 2 if the arguments or the configuration are wrong."
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) tool: Option<Tool>,

    #[command(flatten)]
    which: Which,

    /// The configuration of the cluster.
    #[arg(long, value_name = "FILE", default_value = "./config.json")]
    pub(crate) config: PathBuf,

    /// Where the server listens, such as 0.0.0.0:34465, if the configuration does not say it.
    #[arg(long, value_name = "ADDR", conflicts_with = "all")]
    pub(crate) listen: Option<String>,

    /// The secret key of the server, or the folder with its `server-N.key`. `--all` needs the folder.
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_key: Option<PathBuf>,

    /// The message to broadcast at the start.
    #[arg(long, value_name = "TEXT", default_value = "hello there")]
    pub(crate) message: String,

    /// End when no message has arrived for this time, in seconds, or `never`.
    #[arg(long, value_name = "SECONDS", default_value = "never", allow_negative_numbers = true)]
    pub(crate) idle_timeout: IdleTimeout,

    /// How long to wait for acknowledgements at the end.
    #[arg(long, value_name = "SECONDS", default_value = "5", allow_negative_numbers = true)]
    pub(crate) linger: Seconds,

    /// Do not end when the peers leave or the input ends, only at a signal. For supervisors such as systemd.
    #[arg(long, conflicts_with = "idle_timeout")]
    pub(crate) stay: bool,

    /// Serve metrics to Prometheus at `/metrics` on this address, such as 127.0.0.1:9150.
    #[arg(long, value_name = "ADDR", conflicts_with = "all")]
    pub(crate) metrics: Option<SocketAddr>,

    /// Read the configuration and the secret key again whenever they change, as at SIGHUP.
    #[arg(long)]
    pub(crate) watch_config: bool,

    /// Write one JSON object per line instead of text.
    #[arg(long)]
    json: bool,

    /// Log to stderr in this format. The variable `RUST_LOG` sets the filter, such as
    /// `raft_cluster=debug`; the default is `info`. If it is set, it switches the log on by itself.
    #[arg(long, value_name = "FORMAT")]
    pub(crate) log: Option<LogFormat>,

    /// This process is the child of another `node`, and follows the orders on its stdin.
    #[arg(long, hide = true, conflicts_with = "all")]
    pub(crate) supervised: bool,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Which {
    /// Run the server with this pid.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pid: Option<u32>,

    /// Run all servers of the configuration, each in a process of its own.
    #[arg(long)]
    all: bool,

    /// Show what the library does: five servers exchange messages while one of them is killed and
    /// started again. This needs no configuration and takes some seconds.
    #[arg(long, conflicts_with_all = OF_A_SERVER)]
    demo: bool,
}

/// The arguments that the demo does not take.
const OF_A_SERVER: [&str; 12] = [
    "config",
    "listen",
    "secret_key",
    "message",
    "idle_timeout",
    "linger",
    "stay",
    "metrics",
    "watch_config",
    "json",
    "log",
    "supervised",
];

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Tool {
    Keygen(Keygen),
}

/// The versions of the program and of libzmq.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} ({})", env!("CARGO_PKG_VERSION"), raft_cluster::libzmq()));

/// What this process runs.
pub(crate) enum Role {
    One(Pid),
    All,
    Demo,
}

impl Arguments {
    pub(crate) fn role(&self) -> Role {
        match self.which.pid {
            Some(number) => Role::One(Pid::new(number)),
            None if self.which.demo => Role::Demo,
            None => Role::All,
        }
    }

    pub(crate) fn format(&self) -> Format {
        if self.json { Format::Json } else { Format::Text }
    }
}

/// A duration, written in seconds, such as `2` or `0.5`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seconds(pub(crate) Duration);

impl FromStr for Seconds {
    type Err = NotSeconds;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(Duration::try_from_secs_f64(text.parse()?)?))
    }
}

/// A text is not a duration in seconds.
#[derive(Debug, Error)]
#[error("a number of seconds is expected, such as 2 or 0.5")]
pub(crate) enum NotSeconds {
    Number(#[from] ParseFloatError),
    /// The number is negative or too large.
    Range(#[from] TryFromFloatSecsError),
}

/// Seconds or `never`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleTimeout(pub(crate) Option<Duration>);

impl FromStr for IdleTimeout {
    type Err = NotIdleTimeout;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "never" {
            return Ok(Self(None));
        }
        let Seconds(timeout) = text.parse().map_err(|_| NotIdleTimeout)?;
        Ok(Self(Some(timeout)))
    }
}

/// A text is neither `never` nor a duration.
#[derive(Debug, Error)]
#[error("a number of seconds is expected, such as 2 or 0.5, or `never`")]
pub(crate) struct NotIdleTimeout;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        use clap::CommandFactory;
        Arguments::command().debug_assert();
    }
}
