//! The arguments of the program.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand, ValueHint};
use clap_complete::Shell;
use raft_keygen::Keygen;
use raft_replica::Pid;
use raft_replica::admin::Client;

/// Operates any service that is built on raft-replica.
///
/// Run it on the machine of a server, as the user of that server. It connects to a socket in the data directory.
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "\
Examples:
  raftctl -d data/1 status
  raftctl -d data/1 can-stop && systemctl restart raft-kv
  raftctl -d data/1 reconfigure config.json --dry-run
  raftctl -d data/1 backup monday.backup

Exit status: 0 for success or \"yes\", 1 for a failure or \"no\", 2 for wrong use."
)]
pub struct Args {
    /// The data directory of a server
    #[arg(short, long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    directory: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// How long to wait for the cluster, up to 1h [default: 10s, or 10m for a change or a snapshot]
    #[arg(long, global = true, value_name = "TIME", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show all members, how many more may fail, and what is wrong
    ///
    /// The server asks all others, so this works without a leader. LAG counts committed entries that are not applied.
    /// The exit status is 0 if this server answers, whatever the state of the cluster is.
    #[command(after_help = "Example:\n  raftctl -d data/1 status --json | jq .failure_tolerance")]
    Status,
    /// Succeed if this server has caught up in its listed role
    #[command(after_help = "Example:\n  until raftctl -d data/1 ready; do sleep 1; done")]
    Ready,
    /// Succeed if the others keep a majority without this server
    ///
    /// The others must write and apply a new entry. The answer reserves nothing, so stop one server at a time.
    #[command(after_help = "Example:\n  raftctl -d data/1 can-stop && systemctl restart raft-kv")]
    CanStop,
    /// Make a voter the leader
    #[command(after_help = "Example:\n  raftctl -d data/1 transfer-leader 2")]
    TransferLeader {
        /// The next leader
        pid: Pid,
    },
    /// Make this server write a snapshot, which shortens its next start
    Snapshot,
    /// Change the members, their roles, urls and keys to those in a file
    ///
    /// The cluster continues the change if you interrupt this command. To undo it, reconfigure with the old file.
    #[command(after_help = "Example:\n  raftctl -d data/1 reconfigure five.json --dry-run")]
    Reconfigure {
        /// The new configuration
        config: PathBuf,
        /// Show the steps, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Write a backup of a running or stopped server
    ///
    /// A running server needs a leader, and gives every answered command. A stopped or damaged one gives all that is
    /// readable. The file appears, or replaces an earlier backup, only when it is complete and verified.
    #[command(after_help = "Example:\n  raftctl -d data/1 backup monday.backup")]
    Backup {
        /// The file to write
        file: PathBuf,
    },
    /// Fill an empty data directory for the first server of a new cluster
    ///
    /// Stop the old cluster first, and restore on one server only. The others start with empty directories, and join.
    #[command(
        after_help = "Example:\n  raftctl -d data/1 restore monday.backup --config config.json --pid 1"
    )]
    Restore {
        /// The backup
        file: PathBuf,
        /// The configuration of the new cluster
        #[arg(long)]
        config: PathBuf,
        /// The server that gets the directory
        #[arg(long)]
        pid: Pid,
    },
    /// Verify and describe a backup, or the data directory of a stopped server
    ///
    /// This changes nothing. The exit status is 1 if the file or the directory is damaged.
    #[command(
        after_help = "Examples:\n  raftctl inspect monday.backup\n  raftctl -d data/1 inspect"
    )]
    Inspect {
        /// The backup [default: the data directory]
        file: Option<PathBuf>,
    },
    /// Create, rotate and retire keys
    #[command(after_help = "\
Examples:
  raftctl keygen --all --config config.json --out-dir keys
  raftctl keygen --pid 2 --replace --config config.json --out-dir keys
  raftctl keygen --pid 2 --retire --config config.json")]
    Keygen(Keygen),
    /// Print the completions for a shell
    #[command(after_help = "Example:\n  source <(raftctl completions bash)")]
    Completions {
        /// The shell
        shell: Shell,
    },
}

impl Args {
    pub fn directory(&self) -> Result<&Path, clap::Error> {
        let missing = || wrong_use("this command needs the data directory of a server: -d <DIR>");
        self.directory.as_deref().ok_or_else(missing)
    }

    /// Returns a client for operations that need only a few messages.
    pub fn client(&self) -> Result<Client, clap::Error> {
        Ok(Client::new(self.directory()?).timeout(self.timeout.unwrap_or(Duration::from_secs(10))))
    }

    /// Returns a client for operations that wait for a copy of the whole state.
    pub fn slow_client(&self) -> Result<Client, clap::Error> {
        Ok(self.client()?.timeout(self.timeout.unwrap_or(Duration::from_secs(600))))
    }
}

pub fn wrong_use(message: &str) -> clap::Error {
    Args::command().error(ErrorKind::InvalidValue, message)
}
