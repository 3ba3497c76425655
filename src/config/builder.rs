//! Creates a configuration in code.

use serde_json::{Value, json};

use super::{Config, ConfigError};
use crate::id::Pid;
use crate::key::PublicKey;

/// Creates a [`Config`] in code. [`Config::builder`] returns one.
///
/// The configuration is checked in the same way as a file, with the same errors.
///
/// ```
/// use raft_cluster::{Config, Pid, ServerEntry};
///
/// let config = Config::builder()
///     .cluster("orders")
///     .server(Pid::new(1), "127.0.0.1:4001")
///     .entry(ServerEntry::new(Pid::new(2), "ipc:///run/orders/2").info(["rack", "7"]))
///     .build()?;
/// assert_eq!(config.url(Pid::new(1)), Some("tcp://127.0.0.1:4001"));
/// # Ok::<(), raft_cluster::ConfigError>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use = "a builder does nothing until `build`"]
pub struct ConfigBuilder {
    cluster: Option<String>,
    entries: Vec<ServerEntry>,
}

/// One server of a configuration. Pass it to [`ConfigBuilder::entry`].
#[derive(Clone, Debug)]
#[must_use = "an entry is for a configuration"]
pub struct ServerEntry {
    pid: Pid,
    url: String,
    listen: Option<String>,
    public_keys: Vec<PublicKey>,
    info: Option<Value>,
}

impl Config {
    /// Returns a builder, which creates a configuration in code.
    pub fn builder() -> ConfigBuilder {
        ConfigBuilder::default()
    }
}

impl ServerEntry {
    /// Creates an entry for a server. The url is `host:port`, with or without `tcp://`, or
    /// `ipc:///path`.
    pub fn new(pid: Pid, url: impl Into<String>) -> Self {
        Self { pid, url: url.into(), listen: None, public_keys: Vec::new(), info: None }
    }

    /// Sets where the server [listens](Config::listen), such as `0.0.0.0:4001`.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Adds a public key. Call this twice during a key rotation: first with the old key, then with
    /// the new one.
    pub fn public_key(mut self, key: PublicKey) -> Self {
        self.public_keys.push(key);
        self
    }

    /// Attaches a JSON value for the application's own use, which [`Config::info`] returns.
    pub fn info(mut self, info: impl Into<Value>) -> Self {
        self.info = Some(info.into());
        self
    }

    /// Returns the entry as it would be in a file.
    fn into_json(self) -> Value {
        let mut entry = json!({"mypid": self.pid, "url": self.url, "listen": self.listen});
        if !self.public_keys.is_empty() {
            entry["public_key"] = self.public_keys.iter().map(PublicKey::to_string).collect();
        }
        if let Some(info) = self.info {
            entry["info"] = info;
        }
        entry
    }
}

impl ConfigBuilder {
    /// Sets the name of the cluster. By default, a cluster is unnamed.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = Some(name.into());
        self
    }

    /// Adds a server that has only a pid and a url. [`ServerEntry::new`] describes the url. To set
    /// further fields, such as a public key, use `entry`.
    pub fn server(self, pid: Pid, url: impl Into<String>) -> Self {
        self.entry(ServerEntry::new(pid, url))
    }

    /// Adds a server.
    pub fn entry(mut self, entry: ServerEntry) -> Self {
        self.entries.push(entry);
        self
    }

    /// Checks the configuration and returns it.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, with the same errors as [`Config::load`].
    pub fn build(self) -> Result<Config, ConfigError> {
        let total = self.entries.len();
        let servers: Vec<_> = self.entries.into_iter().map(ServerEntry::into_json).collect();
        let object = json!({"total": total, "cluster": self.cluster, "Servers": servers});
        json!({"object": object}).to_string().parse()
    }
}
