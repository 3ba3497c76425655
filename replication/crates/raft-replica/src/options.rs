//! The options that select a server of a replicated cluster, and the settings that follow from
//! them. `raft-service` and `raft-kv` share this module, which is not part of the API.

mod keys;

use std::path::PathBuf;
use std::time::Duration;

use raft_cluster::{Config, ConfigError, KeyFileError, Pid, SecretKey};
use serde::Deserialize;
use serde_json::{Map, Value};

pub use self::keys::MissingKeys;
use self::keys::require_keys;
use crate::{Builder, StateMachine};

/// The options common to all servers with a replica. A program flattens them into its own parser.
#[derive(Clone, Debug, clap::Args)]
#[command(about = None, long_about = None)]
// Set the id explicitly. By default, clap names the argument group after the struct, which would
// collide with a user's struct that is also called `ServerOptions`.
#[group(id = "raft-replica")]
pub struct ServerOptions {
    /// The server to run: its `mypid` in the configuration
    #[arg(long)]
    pub pid: Pid,
    /// The configuration of the cluster
    ///
    /// Each server needs an `info` with its address for clients and its data directory:
    /// `{"clients": "127.0.0.1:8081", "folder":
    /// "/var/lib/NAME/data"}`. An optional `metrics` is a second address for monitoring, and an
    /// optional `leader_priority` from 0 to 255 makes the server a preferred leader. An optional
    /// `election_timeout_ms` replaces the default of 500, and should be the same on all servers.
    /// With `"voter": false`, the server is a learner, which never votes.
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    /// Only join an existing cluster, and never bootstrap a new one. Use this for a server that you
    /// add
    #[arg(long)]
    join_only: bool,
    /// The secret key of this server, if the configuration has public keys
    #[arg(long, value_name = "FILE")]
    secret_key: Option<PathBuf>,
    /// Allow a `url` that other machines can reach, even without keys. Anyone who reaches it can
    /// read and change the state
    #[arg(long)]
    insecure_peers: bool,
}

/// The settings of one server, from the options and the files that they name.
#[derive(Debug)]
pub struct ServerSettings {
    /// The settings for the replica.
    pub replica: ReplicaSettings,
    /// Where the program listens.
    pub addresses: Addresses,
    /// The names of any further fields in the server's `info`. The program decides whether they are
    /// mistakes.
    pub other_fields: Vec<String>,
}

/// The arguments for the builder of a replica.
#[derive(Debug)]
pub struct ReplicaSettings {
    /// The configuration of the cluster.
    pub config: Config,
    /// This server.
    pub pid: Pid,
    /// The data directory.
    pub directory: PathBuf,
    /// Whether the server must never help to bootstrap a cluster.
    pub is_join_only: bool,
    /// The healthy voter with the highest priority becomes the leader.
    pub leader_priority: Option<u8>,
    /// How long a follower waits for a silent leader.
    pub election_timeout: Option<Duration>,
    /// The key for connections to the other servers.
    pub secret_key: Option<SecretKey>,
}

impl ReplicaSettings {
    /// Sets the options of a builder that was created for `config`, `pid` and `directory`. An
    /// option that these settings leave open keeps its value.
    pub fn configure<M: StateMachine>(&self, mut builder: Builder<M>) -> Builder<M> {
        if let Some(priority) = self.leader_priority {
            builder = builder.leader_priority(priority);
        }
        if let Some(timeout) = self.election_timeout {
            builder = builder.election_timeout(timeout);
        }
        if self.is_join_only {
            builder = builder.join_only();
        }
        if let Some(key) = &self.secret_key {
            builder = builder.secret_key(key.clone());
        }
        builder
    }
}

/// The addresses in a server's `info`, such as `localhost:8081`. They are neither resolved nor
/// checked.
#[derive(Debug)]
pub struct Addresses {
    /// The address for clients.
    pub clients: String,
    /// The address for monitoring.
    pub metrics: Option<String>,
}

/// Why the settings of a server cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The configuration is unreadable or invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The server is not listed, or its entry lacks `info`.
    #[error("the configuration has no server {0} with an `info`; see --help")]
    NoInfo(Pid),
    /// A field of the server's `info` is missing, or has the wrong type.
    #[error("the `info` of server {0} is invalid")]
    InvalidInfo(Pid, #[source] serde_json::Error),
    /// The port for peers is unprotected.
    #[error(transparent)]
    MissingKeys(#[from] MissingKeys),
    /// The file with the secret key is unusable.
    #[error(transparent)]
    SecretKey(#[from] KeyFileError),
}

/// The `info` of a server in the configuration.
#[derive(Deserialize)]
struct Info {
    clients: String,
    folder: PathBuf,
    metrics: Option<String>,
    leader_priority: Option<u8>,
    election_timeout_ms: Option<u64>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

impl ServerOptions {
    /// Reads the configuration and the secret key, and logs the warnings about the configuration.
    ///
    /// # Errors
    ///
    /// If a file or the server's `info` is unusable, or if other machines can reach the port for
    /// peers without keys and `--insecure-peers` does not allow that.
    pub fn load(&self) -> Result<ServerSettings, SettingsError> {
        let pid = self.pid;
        let config = Config::load(&self.config)?;
        for warning in config.warnings() {
            tracing::warn!("{}: {warning}", self.config.display());
        }
        let info = config.info(pid).ok_or(SettingsError::NoInfo(pid))?;
        let info =
            Info::deserialize(info).map_err(|error| SettingsError::InvalidInfo(pid, error))?;
        if !self.insecure_peers {
            require_keys(&config, pid)?;
        }
        let secret_key = self.secret_key.as_ref().map(SecretKey::load).transpose()?;

        let replica = ReplicaSettings {
            config,
            pid,
            directory: info.folder,
            is_join_only: self.join_only,
            leader_priority: info.leader_priority,
            election_timeout: info.election_timeout_ms.map(Duration::from_millis),
            secret_key,
        };
        let addresses = Addresses { clients: info.clients, metrics: info.metrics };
        // The replica itself reads `voter`, of all servers.
        let is_other = |name: &String| !name.eq_ignore_ascii_case("voter");
        let other_fields = info.other.into_iter().map(|(name, _)| name).filter(is_other).collect();
        Ok(ServerSettings { replica, addresses, other_fields })
    }
}
