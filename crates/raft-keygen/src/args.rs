//! The arguments of the command.

use std::path::{Path, PathBuf};

use clap::Args;
use raft_cluster::Pid;

/// Generates keys for one server, or for a whole cluster.
///
/// A secret key is written to a file that only its owner can read. Its public key goes into the
/// field `public_key` of that server's entry, in the configuration file of every server.
#[derive(Debug, Args)]
pub struct Keygen {
    #[command(flatten)]
    which: WhichKeys,

    /// The server for `--replace` or `--retire`.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    #[arg(conflicts_with_all = ["out", "all"])]
    pid: Option<u32>,

    /// The configuration to write the public keys to.
    #[arg(long, value_name = "FILE", default_value = "./config.json", conflicts_with = "out")]
    pub(crate) config: PathBuf,

    /// The directory for the secret keys of `--all` (`server-1.key` and so on) and `--replace`
    /// (`server-1.new.key`). It is created if it is missing.
    #[arg(long, value_name = "DIR", default_value = ".", conflicts_with_all = ["out", "retire"])]
    pub(crate) out_dir: PathBuf,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct WhichKeys {
    /// Write a secret key to this new file, and print its public key.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,

    /// Generate a key for every server of the configuration.
    #[arg(long)]
    all: bool,

    /// Generate a new key for one server. The configuration then has both its old and its new key.
    #[arg(long, requires = "pid")]
    replace: bool,

    /// Remove the old key of one server from the configuration, once the server uses the new one.
    /// The old key is the first of the two that are listed.
    #[arg(long, requires = "pid")]
    retire: bool,
}

/// The task that the options select.
pub(crate) enum Task<'a> {
    /// Generates a key in this file.
    One(&'a Path),
    /// Generates a key for each server.
    All,
    /// Generates a second key for this server.
    Replace(Pid),
    /// Removes the old one of this server's two keys.
    Retire(Pid),
}

impl Keygen {
    pub(crate) fn task(&self) -> Task<'_> {
        if let Some(path) = &self.which.out {
            return Task::One(path);
        }
        match self.pid.map(Pid::new) {
            None => Task::All,
            Some(pid) if self.which.retire => Task::Retire(pid),
            Some(pid) => Task::Replace(pid),
        }
    }
}
