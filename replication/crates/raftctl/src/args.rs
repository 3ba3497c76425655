//! The arguments of the program.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{ArgGroup, CommandFactory, Parser, Subcommand, ValueHint};
use clap_complete::Shell;
use raft_keygen::Keygen;
use raft_replica::admin::Client;
use raft_replica::backup::RestoreTime;
use raft_replica::{Pid, PublicKey};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const SLOW_TIMEOUT: Duration = Duration::from_secs(600);

/// Operates any service that is built on raft-replica.
///
/// Run it on the machine of a server, as the user of that server. It connects to a socket in the
/// data directory.
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "\
Examples:
  raftctl -d data/1 status
  raftctl -d data/1 can-stop && systemctl restart raft-kv
  raftctl -d data/1 member add 4 10.0.0.4:4001 --config config.json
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
    /// Write the files that deploy and operate a service into the current directory
    ///
    /// These are Ansible playbooks for machines with systemd, and manifests for Kubernetes. No
    /// existing file is replaced.
    #[command(after_help = "\
Examples:
  raftctl init board
  raftctl init raft-kv --port 6379 --options '--password-file clients/password'")]
    Init(Init),
    /// Show all members, how many more may fail, and any problems
    ///
    /// The server that you ask queries all others, so this works without a leader. LAG is the
    /// number of committed entries that a server has not applied yet. The exit status is 0 if this
    /// server answers, whatever the state of the cluster is.
    #[command(after_help = "Example:\n  raftctl -d data/1 status --json | jq .failure_tolerance")]
    Status,
    /// Succeed if this server has caught up, and has the role (voter or learner) that the cluster
    /// lists for it
    #[command(after_help = "Example:\n  until raftctl -d data/1 ready; do sleep 1; done")]
    Ready,
    /// Succeed if the cluster would keep working without this server
    ///
    /// Without this server, a majority must still be able to write and apply a new entry, reach
    /// each other, and have enough free space. The answer is not a lock: two servers can both get a
    /// yes, so stop only one server at a time.
    ///
    /// The answer is also no while another server has diverged, so that a rollout ends at the first
    /// server that gives other responses.
    #[command(after_help = "Example:\n  raftctl -d data/1 can-stop && systemctl restart raft-kv")]
    CanStop {
        /// Ignore that other servers respond differently, because a new version does so on purpose
        #[arg(long)]
        allow_diverged: bool,
    },
    /// Make a voter the leader
    #[command(after_help = "Example:\n  raftctl -d data/1 transfer-leader 2")]
    TransferLeader {
        /// The next leader
        pid: Pid,
    },
    /// Make this server write a snapshot, which shortens its next start
    Snapshot,
    /// Add, remove, promote or update one server
    ///
    /// The change is applied to the cluster's current list of servers, not to a file, and fails if
    /// someone else changes that list first. The command waits until the membership matches the new
    /// list. It is safe to repeat, for example after a timeout.
    #[command(after_help = "\
Examples:
  raftctl -d data/1 member add 4 10.0.0.4:4001 --learner --config config.json
  raftctl -d data/1 member promote 4 --config config.json
  raftctl -d data/1 member remove 2 --config config.json")]
    Member(Member),
    /// Print the cluster's list of servers as a configuration file
    ///
    /// This needs a leader. The cluster does not store `listen`, and of `info` only the field
    /// `voter`, so the rest is copied from the file of --config.
    #[command(after_help = "Example:\n  raftctl -d data/1 config --config old.json >new.json")]
    Config {
        /// Take `info` and `listen` from this file, which stays unchanged
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Change the members, their roles, urls and keys to those in a file
    ///
    /// The command first shows the planned steps. If they remove or demote a voter, it asks for
    /// confirmation at a terminal, and otherwise needs --yes. The cluster continues the change even
    /// if you interrupt this command. To undo the change, reconfigure with the old file.
    #[command(after_help = "Example:\n  raftctl -d data/1 reconfigure five.json --dry-run")]
    Reconfigure {
        /// The new configuration
        config: PathBuf,
        /// Show the steps, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Remove or demote voters without asking
        #[arg(short, long)]
        yes: bool,
    },
    /// Write a backup of a running or stopped server
    ///
    /// A backup of a running server needs a leader, and contains every command that has been
    /// answered. A backup of a stopped or corrupt server contains whatever is readable in its data
    /// directory. The file appears only when it is complete and verified. A backup on standard
    /// output is not verified, so check the exit status, and run `inspect` on the file where it
    /// arrives.
    #[command(after_help = "\
Examples:
  raftctl -d data/1 backup monday.backup
  raftctl -d data/1 backup - | gzip >monday.backup.gz
  raftctl -d data/1 backup since-monday.backup --base monday.backup")]
    Backup {
        /// The file to write, or - for standard output
        #[arg(value_hint = ValueHint::FilePath)]
        file: Location,
        /// Start from this earlier backup, or - for standard input, so that the new backup contains
        /// every command since then
        #[arg(long, value_name = "EARLIER", value_hint = ValueHint::FilePath)]
        #[arg(conflicts_with = "allow_stale")]
        base: Option<Location>,
        /// Replace the file if it exists
        #[arg(long)]
        force: bool,
        /// Accept a stopped server that is no longer a member, although its data may be old
        #[arg(long)]
        allow_stale: bool,
    },
    /// Fill an empty data directory for the first server of a new cluster
    ///
    /// Stop the old cluster first, and restore on one server only. Start the other servers with
    /// empty directories, and they will join and copy the data.
    ///
    /// The new cluster applies the commands after the backup's snapshot again. If there are any,
    /// --program must be the executable that has applied them before.
    #[command(after_help = "\
Examples:
  raftctl -d data/1 restore monday.backup --config config.json --pid 1 --program board
  raftctl -d data/1 restore latest.backup --config config.json --pid 1 --program board --before 93")]
    Restore(Restore),
    /// Choose the most up-to-date log among several stopped servers
    ///
    /// Pass what `inspect --json` prints on each server. Logs of a former cluster are ignored. The
    /// command fails unless a majority of the voters has an intact log, because only then does the
    /// best one contain every answered command.
    #[command(after_help = "\
Example:
  for pid in 1 2 3; do raftctl -d data/$pid inspect --json; done | raftctl choose-log -")]
    ChooseLog(ChooseLog),
    /// Rename the data directory of a stopped server to DIR.TIME, so that it can start empty
    ///
    /// The command fails if the server runs, or if its log is newer than the backup that is to
    /// replace it. It succeeds if there is no data.
    #[command(after_help = "\
Examples:
  raftctl inspect final.backup --json | raftctl -d data/1 set-aside --replacement -
  raftctl -d data/1 set-aside --accept-loss")]
    SetAside(SetAside),
    /// Turn the commands in a backup into a snapshot, which keeps their results in a rollback
    ///
    /// The program must be built on raft-service, and must be the one that has applied these
    /// commands. It replays them on this machine. Any release that can load its snapshot can then
    /// restore the output.
    #[command(after_help = "\
Example:
  raftctl compact final.backup rollback.backup --program releases/board-2")]
    Compact(Compact),
    /// Print the commands in a backup or a data directory, as lines of JSON
    ///
    /// Only the commands after the latest snapshot can be printed, because the snapshot has
    /// replaced earlier ones. Each line has the fields `index`, `time`, `request_id`, `outcome` and
    /// `command`. The index is a string, because jq rounds large numbers. The outcome is `applied`,
    /// `retry` or `refused`, and only applied commands changed the state. The exit status is 1 if
    /// the input is corrupt, after the intact commands were printed.
    #[command(after_help = "\
Examples:
  raftctl log monday.backup --from 93 | head -1
  raftctl log data/1 | jq 'select(.command.Cancel)'")]
    Log {
        /// A backup, a data directory, or - for standard input [default: the data directory]
        #[arg(value_name = "FILE_OR_DIRECTORY", value_hint = ValueHint::AnyPath)]
        source: Option<Location>,
        /// Begin at this index
        #[arg(long, value_name = "INDEX")]
        from: Option<u64>,
        /// Leave out retries and refused commands, which changed nothing
        #[arg(long)]
        applied: bool,
    },
    /// Check that a new release treats the commands in a backup like the old one
    ///
    /// Both programs must be built on raft-service. They replay the backup on this machine, one
    /// after the other, and load each other's snapshots. The command names each difference in their
    /// responses, deadlines and state, but prints no data. The exit status is 1 if there is a
    /// difference that you have not accepted.
    #[command(after_help = "\
Examples:
  raftctl rehearse latest.backup --old ./board --new target/release/board
  raftctl rehearse latest.backup --old ./board --new ./fixed --accept state.jobs -- --relay mail:25")]
    Rehearse(Rehearse),
    /// Verify and describe a backup, or the data directory of a stopped server
    ///
    /// This changes nothing. The exit status is 1 if the file or the directory is corrupt.
    #[command(
        after_help = "Examples:\n  raftctl inspect monday.backup\n  raftctl -d data/1 inspect"
    )]
    Inspect {
        /// The backup, or - for standard input [default: the data directory]
        #[arg(value_hint = ValueHint::FilePath)]
        file: Option<Location>,
    },
    /// Describe a running or stopped server for `plan`, as JSON. Only the playbooks need this
    #[command(hide = true)]
    Survey {
        /// The server's configuration file
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Check the request of a playbook on standard input, and print its plan as JSON
    #[command(hide = true)]
    Plan,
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

#[derive(Debug, clap::Args)]
pub struct Init {
    /// The name of the program, with lower-case letters, digits and hyphens
    #[arg(value_parser = service_name)]
    pub name: String,
    /// The port for clients, from 1024 on
    #[arg(long, default_value_t = 8080, value_parser = client_port)]
    pub port: u16,
    /// Further options to pass to the program. Any paths in them must begin with `clients/`
    #[arg(long, allow_hyphen_values = true)]
    #[arg(
        default_value = "--tls-cert clients/chain.pem --tls-key clients/key.pem --tokens clients/tokens"
    )]
    pub options: String,
}

#[derive(Debug, clap::Args)]
pub struct Rehearse {
    /// The backup whose commands both programs apply
    #[arg(value_hint = ValueHint::FilePath)]
    pub backup: PathBuf,
    /// The program that the cluster runs
    #[arg(long, value_name = "PROGRAM", value_hint = ValueHint::ExecutablePath)]
    pub old: PathBuf,
    /// The new release
    #[arg(long, value_name = "PROGRAM", value_hint = ValueHint::ExecutablePath)]
    pub new: PathBuf,
    /// Leave out the entry with this index and all later ones, such as a command at which the old
    /// program panics
    #[arg(long, value_name = "INDEX")]
    pub before: Option<u64>,
    /// Accept an intended difference, by the name that the command has printed for it. You can
    /// repeat this option
    #[arg(long, value_name = "NAME")]
    pub accept: Vec<String>,
    /// Options of your own that both programs need
    #[arg(last = true, value_name = "OPTIONS")]
    pub options: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub struct ChooseLog {
    /// Files with the output of `inspect --json`, or - for standard input
    #[arg(required = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub descriptions: Vec<Location>,
    /// Choose even without the logs of a majority, although answered commands may be lost
    #[arg(long)]
    pub allow_minority: bool,
}

#[derive(Debug, clap::Args)]
pub struct SetAside {
    /// What `inspect --json` prints for the backup that replaces the data, or - for standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub replacement: Option<Location>,
    /// Set the data aside even if no backup has it
    #[arg(long)]
    pub accept_loss: bool,
}

#[derive(Debug, clap::Args)]
pub struct Compact {
    /// The backup with the commands
    #[arg(value_hint = ValueHint::FilePath)]
    pub backup: PathBuf,
    /// The backup to write
    #[arg(value_hint = ValueHint::FilePath)]
    pub output: PathBuf,
    /// The release that has applied the commands
    #[arg(long, value_hint = ValueHint::ExecutablePath)]
    pub program: PathBuf,
    /// Accept another program than the backup names, although it may give other results
    #[arg(long)]
    pub allow_replay: bool,
    /// Replace the output if it exists
    #[arg(long)]
    pub force: bool,
    /// Options of your own that the program needs
    #[arg(last = true, value_name = "OPTIONS")]
    pub options: Vec<OsString>,
}

#[derive(Debug, clap::Args)]
pub struct Restore {
    /// The backup, or - for standard input
    #[arg(value_hint = ValueHint::FilePath)]
    pub file: Location,
    /// The configuration of the new cluster
    #[arg(long)]
    pub config: PathBuf,
    /// The server of the new cluster that will use the restored directory
    #[arg(long)]
    pub pid: Pid,
    /// The executable that the new cluster will run
    #[arg(long, value_hint = ValueHint::ExecutablePath)]
    pub program: Option<PathBuf>,
    /// Let any program apply the backup's commands again, although it may give other results
    #[arg(long)]
    pub allow_replay: bool,
    /// Drop the entry with this index and all later ones
    ///
    /// Take the index from `raftctl log` or from the message of a panic. The command says how many
    /// commands it drops. It then asks for confirmation at a terminal, and otherwise needs --yes.
    #[arg(long, value_name = "INDEX")]
    pub before: Option<u64>,
    /// Drop the commands without asking
    #[arg(short, long, requires = "before")]
    pub yes: bool,
    /// Count the commands in this backup of the present cluster that the restore drops
    ///
    /// The count is complete if that backup was written with the restored one as its --base.
    #[arg(long, value_name = "CURRENT", value_hint = ValueHint::FilePath)]
    pub replaces: Option<PathBuf>,
    /// Drop the whole state
    ///
    /// Use this to empty a cluster, or to migrate to a new program by sending it the old state as
    /// commands. The new cluster starts empty, but reuses no log index of the old cluster, and
    /// refuses the old cluster's request ids.
    #[arg(long, conflicts_with = "before")]
    pub without_state: bool,
    /// Restore into a temporary directory beside the data directory, and delete the result
    ///
    /// This finds a corrupt backup, a wrong option or a lack of space while the old cluster is
    /// still running.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub time: TimeOptions,
}

#[derive(Debug, clap::Args)]
pub struct Member {
    #[command(subcommand)]
    pub change: Change,
    /// Also make the change in this configuration file, and leave the rest of the file as it is
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Return as soon as the cluster has accepted the new list. The cluster then completes the
    /// change by itself
    #[arg(long, global = true)]
    pub no_wait: bool,
    /// Edit only the file of --config. This needs no server
    #[arg(long, global = true, conflicts_with = "no_wait")]
    pub file_only: bool,
    /// Show the steps, and change nothing. This fails if the change would have to wait
    #[arg(long, global = true, conflicts_with_all = ["no_wait", "file_only"])]
    pub dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub enum Change {
    /// Add a server
    ///
    /// The file of --config is edited as soon as the cluster lists the server. Then start the new
    /// server with that file and an empty directory, as join-only. The command waits until the
    /// server has joined, unless you pass --no-wait.
    Add {
        /// The new server
        pid: Pid,
        /// Where its peers find it: host:port or ipc:///path
        url: String,
        /// Add it as a learner, which does not vote or count towards a majority until
        /// `member promote`
        #[arg(long)]
        learner: bool,
        /// Its public key, if the cluster has keys
        #[arg(long)]
        key: Option<PublicKey>,
        /// Its `info` in the file of --config
        #[arg(long, value_name = "JSON", value_parser = json)]
        info: Option<String>,
    },
    /// Remove a server, and revoke its keys
    Remove {
        /// The server
        pid: Pid,
    },
    /// Make a learner a voter
    Promote {
        /// The learner
        pid: Pid,
    },
    /// Give a server another url, key or info
    #[command(group = ArgGroup::new("fields").required(true).multiple(true))]
    Update {
        /// The server
        pid: Pid,
        /// Its new url
        #[arg(long, group = "fields")]
        url: Option<String>,
        /// Accept this public key in addition to the current one. This begins a key rotation
        #[arg(long, group = "fields", value_name = "KEY", conflicts_with = "key")]
        add_key: Option<PublicKey>,
        /// Accept only this public key, and revoke the other key permanently
        #[arg(long, group = "fields")]
        key: Option<PublicKey>,
        /// Its new `info` in the file of --config
        #[arg(long, group = "fields", value_name = "JSON", value_parser = json)]
        info: Option<String>,
    },
}

/// Where a backup is read or written.
#[derive(Clone, Debug)]
pub enum Location {
    /// Standard input or output.
    Standard,
    File(PathBuf),
}

/// A backup that is more than a minute in the future needs one of these options.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub struct TimeOptions {
    /// Accept a backup whose time is ahead of this machine's clock, and set the cluster's time back
    /// to that clock
    #[arg(long)]
    reset_time: bool,
    /// Accept a backup whose time is ahead of this machine's clock, and continue at the backup's
    /// time
    #[arg(long)]
    keep_time: bool,
}

impl TimeOptions {
    pub fn choice(&self) -> RestoreTime {
        if self.reset_time {
            RestoreTime::Reset
        } else if self.keep_time {
            RestoreTime::Keep
        } else {
            RestoreTime::Check
        }
    }
}

impl Args {
    pub fn directory(&self) -> Result<&Path, clap::Error> {
        let missing = || wrong_use("this command needs the data directory of a server: -d <DIR>");
        self.directory.as_deref().ok_or_else(missing)
    }

    /// Returns a client with a short default timeout, for operations that need only a few messages.
    pub fn client(&self) -> Result<Client, clap::Error> {
        Ok(self.client_in(self.directory()?))
    }

    /// Returns a client with a long default timeout, for operations that write or transfer the
    /// whole state.
    pub fn slow_client(&self) -> Result<Client, clap::Error> {
        Ok(self.client()?.timeout(self.timeout.unwrap_or(SLOW_TIMEOUT)))
    }

    /// Returns a client for the server whose data directory is `directory`, regardless of the
    /// option `-d`.
    pub fn client_in(&self, directory: &Path) -> Client {
        Client::new(directory).timeout(self.timeout.unwrap_or(DEFAULT_TIMEOUT))
    }
}

impl From<OsString> for Location {
    fn from(argument: OsString) -> Self {
        if argument == "-" { Self::Standard } else { Self::File(argument.into()) }
    }
}

pub fn wrong_use(message: &str) -> clap::Error {
    Args::command().error(ErrorKind::InvalidValue, message)
}

/// Checks that a name is valid as a Unix user name, a systemd unit name and a Kubernetes object
/// name, and that it needs no quoting in a shell.
fn service_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |character| matches!(character, 'a'..='z' | '0'..='9' | '-');
    let begins_with_letter = text.starts_with(|first: char| first.is_ascii_lowercase());
    if !begins_with_letter || !text.chars().all(is_allowed) {
        return Err("use only lower-case letters, digits and hyphens, and begin with a letter");
    }
    Ok(text.to_owned())
}

/// Checks that a server can bind a port in the generated unit and pod, which have no privileges.
fn client_port(text: &str) -> Result<u16, String> {
    match text.parse::<u16>().map_err(|error| error.to_string())? {
        ..1024 => Err("the service runs without privileges, so it cannot bind a port below 1024; \
                       choose one such as 8443, and let a load balancer or a firewall forward to it"
            .to_owned()),
        4001 => Err("the servers use this port for each other".to_owned()),
        port => Ok(port),
    }
}

/// Checks that `text` is valid JSON. Returns the text rather than the parsed value, so that numbers
/// and the order of fields reach the configuration file exactly as the operator wrote them.
fn json(text: &str) -> Result<String, serde_json::Error> {
    serde_json::from_str::<serde_json::Value>(text)?;
    Ok(text.trim().to_owned())
}
