//! The configuration: parses a JSON file into a valid [`Config`].

mod address;
mod builder;
mod error;
mod fields;
mod keys;
pub(crate) mod listen;
mod local;
mod place;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::str::{self, FromStr};

use serde_json::Value;
use serde_json::value::RawValue;

use crate::id::Pid;
use crate::key::PublicKey;
use address::{Address, Port, is_lock_of_other};
use fields::{fields, pid_of};

pub use address::UrlError;
pub use builder::{ConfigBuilder, ServerEntry};
pub use error::ConfigError;
pub(crate) use error::LISTEN_WANTED;
pub use place::ConfigPlace;

/// The servers of a cluster, with their urls and keys.
///
/// A `Config` is always valid. Load it from a file with [`load`](Self::load), parse it from a
/// string, or create it in code with [`builder`](Self::builder). The file looks like this:
///
/// ```
/// use raft_cluster::{Config, Pid};
///
/// let config: Config = r#"{"object": {"total": 2, "cluster": "orders", "Servers": [
///     {"mypid": 1, "url": "127.0.0.1:34465", "info": {"clients": "db-1:8080"}},
///     {"mypid": 2, "url": "ipc:///run/orders/2", "voter": false}]}}"#
///     .parse()?;
/// assert_eq!(config.pids(), [Pid::new(1), Pid::new(2)]);
/// assert_eq!(config.url(Pid::new(1)), Some("tcp://127.0.0.1:34465"));
/// assert_eq!(config.cluster(), Some("orders"));
/// assert_eq!(config.info(Pid::new(1)).unwrap()["clients"], "db-1:8080");
/// assert!(config.is_voter(Pid::new(1)));
/// assert!(!config.is_voter(Pid::new(2)));
/// # Ok::<(), raft_cluster::ConfigError>(())
/// ```
///
/// Field names are case-insensitive. These are the fields of `object` and of each server:
///
/// | field | value |
/// |---|---|
/// | `total` | the number of servers, which protects against a truncated file |
/// | `cluster` | optional: the name of the cluster. Frames from other clusters are rejected |
/// | `Servers` | the list of servers, at least one |
/// | `mypid` | the number of the server, from 0 to 4294967295 |
/// | `url` | where peers find the server: `host:port`, with or without `tcp://`, or `ipc:///path` |
/// | `listen` | optional: where the server [listens](Self::listen), if not at its url |
/// | `public_key` | optional: the server's public key, or a list of the old and the new one |
/// | `voter` | optional: `false` makes the server a [permanent learner](Self::is_voter) |
/// | `info` | optional: any JSON of the application |
///
/// Either every server lists a `public_key`, or none does. A server lists two keys only during a
/// key rotation.
///
/// Each server needs its own pid, key and url. Peers must be able to connect to the url, so it
/// cannot contain a wildcard or port 0. Write IPv6 addresses in brackets: `[::1]:34465`. Host names
/// are not looked up here, so `localhost` and `127.0.0.1` count as two addresses.
///
/// A server with the url `ipc:///path` also creates and locks the file `/path.lock`. No other
/// server can use that path.
///
/// # Host names
///
/// The url of a server can contain a host name. The server does not look up its own name, but
/// [listens](Self::listen) on all addresses of its machine.
///
/// Each attempt to connect to a peer runs on a thread of its own, so a slow DNS server delays
/// neither other peers nor the shutdown. The server first tries the address where it last reached
/// the peer. In case the peer moved, it then looks up the name and tries all its addresses in turn,
/// IPv4 first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pids: Vec<Pid>,
    members: BTreeMap<Pid, Member>,
    cluster: Option<String>,
    warnings: Vec<ConfigWarning>,
}

/// The configuration of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    url: String,
    listen: Option<SocketAddr>,
    public_keys: Vec<PublicKey>,
    is_voter: bool,
    info: Option<Value>,
}

impl Config {
    /// Loads the configuration from a file.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, or if the configuration is invalid. The message names the
    /// file, the server and the field, and says how to correct it.
    ///
    /// ```
    /// use raft_cluster::Config;
    ///
    /// let config = Config::load("config.json")?;
    /// assert_eq!(config.pids().len(), 2);
    /// # Ok::<(), raft_cluster::ConfigError>(())
    /// ```
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        let path = path.as_ref();
        let bytes =
            fs::read(path).map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
        let text = str::from_utf8(&bytes)
            .map_err(|source| ConfigError::NotUtf8 { path: path.to_owned(), source })?;
        Self::parse(text, &ConfigPlace::file_at(path))
    }

    /// Creates a configuration for tests and demonstrations. It lists the servers 1 to `servers`,
    /// on free ports of `127.0.0.1`.
    ///
    /// There is at least one server, and at most one for each port. The servers get no keys, so
    /// they need the default feature `zmq`, except on the network of the feature `testing`.
    ///
    /// Tests may call this in parallel. A server needs about 30 file descriptors, so **this raises
    /// the process's soft limit of open files** to 10,240, or to the hard limit if that is lower.
    ///
    /// The ports are reserved for about a minute: during that time, Linux does not assign them to a
    /// socket that asks for an arbitrary free port, such as that of another test. After that, or on
    /// other systems, another program may take a port before the server starts, and the start then
    /// fails. This cannot happen on the network of the feature `testing`, which uses no ports.
    ///
    /// ```
    /// use raft_cluster::{Config, Pid, Server};
    ///
    /// let config = Config::local(2);
    /// let (mailbox, server) = Server::start(&config, Pid::new(1))?;
    /// assert_eq!(server.peers(), [Pid::new(2)]);
    /// # Ok::<(), raft_cluster::StartError>(())
    /// ```
    pub fn local(servers: u16) -> Self {
        crate::open_files::raise_limit();
        let ports = local::free_ports(servers.max(1));
        let member = |port| {
            let url = format!("tcp://127.0.0.1:{port}");
            Member { is_voter: true, url, listen: None, public_keys: Vec::new(), info: None }
        };
        let members: BTreeMap<_, _> =
            (1..).map(Pid::new).zip(ports.into_iter().map(member)).collect();
        let pids = members.keys().copied().collect();
        Self { pids, members, cluster: None, warnings: Vec::new() }
    }

    /// Returns the pids of all servers, in the order of the file. There is at least one.
    pub fn pids(&self) -> &[Pid] {
        &self.pids
    }

    /// Returns all servers except this one, in the order of the file.
    pub(crate) fn peers_of(&self, own: Pid) -> Vec<Pid> {
        self.pids.iter().copied().filter(|pid| *pid != own).collect()
    }

    /// Returns the url of a server, or `None` if the pid is not listed.
    ///
    /// The url is normalized: it begins with `tcp://` or `ipc://`, and the same address always
    /// yields the same url. A port above 65535 is replaced by its remainder modulo 65536.
    pub fn url(&self, pid: Pid) -> Option<&str> {
        self.members.get(&pid).map(|member| member.url.as_str())
    }

    /// Returns the field `listen` of a server, if it is set. This is where the server listens.
    ///
    /// Without this field, the url decides. If the url contains an address or a path, the server
    /// listens there. If the url contains a host name, the server listens on all addresses of its
    /// machine. Only `localhost` stands for `127.0.0.1`.
    ///
    /// A container or a machine behind NAT needs the field if the address in its url belongs to its
    /// router. `0.0.0.0` stands for all IPv4 addresses, and `[::]` for all addresses. Several
    /// servers may use the same value.
    pub fn listen(&self, pid: Pid) -> Option<SocketAddr> {
        self.members.get(&pid)?.listen
    }

    /// Returns where a server listens: the field `listen`, or else what follows from its url.
    /// `tcp://*:PORT` stands for all addresses of its machine.
    pub(crate) fn endpoint(&self, pid: Pid) -> Option<String> {
        let member = self.members.get(&pid)?;
        let listen = member.listen.map(|address| format!("tcp://{address}"));
        Some(listen.unwrap_or_else(|| listen::of_url(&member.url)))
    }

    /// Returns the public key of a server. While the key is replaced, this is the first of its
    /// [`public_keys`](Self::public_keys), the old one.
    ///
    /// Returns `None` if the pid is not listed, or if the cluster has no keys.
    pub fn public_key(&self, pid: Pid) -> Option<PublicKey> {
        self.public_keys(pid).first().copied()
    }

    /// Returns all public keys of a server: one, or the old one and the new one while the key is
    /// replaced.
    ///
    /// The slice is empty if the pid is not listed, or if the cluster has no keys.
    pub fn public_keys(&self, pid: Pid) -> &[PublicKey] {
        self.members.get(&pid).map_or(&[], |member| &member.public_keys)
    }

    /// Returns whether a server is listed, and is not marked `"voter": false`.
    ///
    /// In `raft-replica`, a server with `"voter": false` is a permanent learner: it serves reads
    /// and proposes commands, but it never votes or counts towards a quorum. This library treats
    /// all servers alike.
    pub fn is_voter(&self, pid: Pid) -> bool {
        self.members.get(&pid).is_some_and(|member| member.is_voter)
    }

    /// Returns the field `info` of a server, if it is set. The application can store any JSON value
    /// there, such as the address that its clients connect to. The library does not use it.
    pub fn info(&self, pid: Pid) -> Option<&Value> {
        self.members.get(&pid)?.info.as_ref()
    }

    /// Returns the name of the cluster, if one is set.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns warnings about values that are accepted but may be mistakes, in the order of the
    /// file.
    ///
    /// ```
    /// use raft_cluster::{Config, Pid};
    ///
    /// let config: Config = r#"{"object": {"total": 1, "Servers": [
    ///     {"mypid": 1, "url": "127.0.0.1:100001"}]}}"#
    ///     .parse()?;
    /// assert_eq!(config.url(Pid::new(1)), Some("tcp://127.0.0.1:34465"));
    /// assert_eq!(
    ///     config.warnings()[0].to_string(),
    ///     "server 1 (pid 1): port 100001 in `url` is above 65535 and wraps to 34465",
    /// );
    /// # Ok::<(), raft_cluster::ConfigError>(())
    /// ```
    pub fn warnings(&self) -> &[ConfigWarning] {
        &self.warnings
    }

    fn parse(text: &str, place: &ConfigPlace) -> Result<Self, ConfigError> {
        let [object] = fields(read_json(text, place)?, &["object"], place)?;
        let object = object.required("an object with `total` and `Servers`")?;
        let place = place.object();
        let [total, cluster, servers] = fields(object, &["total", "cluster", "Servers"], &place)?;

        let total: usize = total.required("a whole number, the number of servers")?;
        let cluster: Option<String> = cluster.optional("a string, the cluster's name")?;
        if cluster.as_ref().is_some_and(|name| name.trim().is_empty()) {
            return Err(ConfigError::BlankCluster { place });
        }
        let servers: Vec<&RawValue> = servers.required("a list of servers")?;
        if servers.is_empty() {
            return Err(ConfigError::NoServers { place });
        }
        if servers.len() != total {
            return Err(ConfigError::WrongTotal { total, servers: servers.len(), place });
        }

        let mut config = Self {
            pids: Vec::with_capacity(total),
            members: BTreeMap::new(),
            cluster,
            warnings: Vec::new(),
        };
        for (index, server) in servers.into_iter().enumerate() {
            config.add(server, place.server(index + 1, pid_of(server)))?;
        }
        config.require_all_keys_or_none(place)?;
        Ok(config)
    }

    /// Adds the next server of the list.
    fn add(&mut self, server: &RawValue, place: ConfigPlace) -> Result<(), ConfigError> {
        let [pid, url, listen, key, voter, info] =
            fields(server, &["mypid", "url", "listen", "public_key", "voter", "info"], &place)?;
        let pid: Pid = pid.required("a whole number from 0 to 4294967295")?;
        let listed: String = url.required("a string, `host:port` or `ipc:///path`")?;
        let is_voter = voter.optional("`true` or `false`")?.unwrap_or(true);
        let info: Option<Value> = info.optional("any JSON")?;

        if let Some(index) = self.pids.iter().position(|&other| other == pid) {
            return Err(ConfigError::RepeatedPid { place, pid, first: index + 1 });
        }
        let Address { url, wrapped } = match listed.parse() {
            Ok(address) => address,
            Err(reason) => return Err(ConfigError::InvalidUrl { place, url: listed, reason }),
        };
        self.reject_taken_address(&place, listed, &url)?;
        let listen = listen::from_field(listen, &place)?;
        let public_keys = keys::from_field(key, &place)?;
        self.reject_taken_key(&place, &public_keys)?;

        self.pids.push(pid);
        if let Some(Port { listed, port }) = wrapped {
            let position = self.pids.len();
            self.warnings.push(ConfigWarning::WrappedPort { position, pid, listed, port });
        }
        self.members.insert(pid, Member { url, listen, public_keys, is_voter, info });
        Ok(())
    }

    /// Rejects a key of another server, since either server could pretend to be the other.
    fn reject_taken_key(&self, place: &ConfigPlace, keys: &[PublicKey]) -> Result<(), ConfigError> {
        for (index, key) in keys.iter().enumerate() {
            let has_it = |(_, member): &(&Pid, &Member)| member.public_keys.contains(key);
            if let Some((&first, _)) = self.members.iter().find(has_it) {
                let place = place.clone();
                let entry = keys::entry(index, keys.len());
                return Err(ConfigError::RepeatedKey { place, entry, first });
            }
        }
        Ok(())
    }

    /// Rejects a configuration where only some servers have a key. Servers with and without keys
    /// cannot connect to each other.
    fn require_all_keys_or_none(&self, place: ConfigPlace) -> Result<(), ConfigError> {
        let has_none = |pid: &&Pid| self.public_keys(**pid).is_empty();
        let without: Vec<_> = self.pids.iter().filter(has_none).copied().collect();
        if without.is_empty() || without.len() == self.pids.len() {
            return Ok(());
        }
        Err(ConfigError::MissingKeys { place, without })
    }

    /// Rejects the address of another server, and the path of its lock file.
    fn reject_taken_address(
        &self,
        place: &ConfigPlace,
        listed: String,
        url: &str,
    ) -> Result<(), ConfigError> {
        let place = place.clone();
        let taken = |(_, member): &(&Pid, &Member)| member.url == url;
        if let Some((&first, _)) = self.members.iter().find(taken) {
            return Err(ConfigError::RepeatedAddress { place, listed, url: url.to_owned(), first });
        }
        let beside = |(_, member): &(&Pid, &Member)| is_lock_of_other(&member.url, url);
        if let Some((&first, member)) = self.members.iter().find(beside) {
            let first_url = member.url.clone();
            return Err(ConfigError::PathOfLock { place, listed, first, first_url });
        }
        Ok(())
    }
}

impl FromStr for Config {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::parse(text, &ConfigPlace::default())
    }
}

fn read_json<'a>(text: &'a str, place: &ConfigPlace) -> Result<&'a RawValue, ConfigError> {
    // Some editors put a byte order mark at the start of a text file.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim().is_empty() {
        return Err(ConfigError::Empty { place: place.clone() });
    }
    // A raw value may contain errors that only decoding finds, such as half of a surrogate pair.
    // The whole text is therefore decoded first. After that, the only possible error in a field is
    // a wrong type.
    serde_json::from_str::<Value>(text)
        .and_then(|_| serde_json::from_str(text))
        .map_err(|source| ConfigError::NotJson { place: place.clone(), source })
}

/// A value in the configuration that is accepted but may be a mistake.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigWarning {
    /// A port is above 65535. The server uses its remainder modulo 65536, as libzmq does.
    #[error(
        "server {position} (pid {pid}): port {listed} in `url` is above 65535 and wraps to {port}"
    )]
    #[non_exhaustive]
    WrappedPort {
        /// The position of the server in the list, counted from 1.
        position: usize,
        /// The server.
        pid: Pid,
        /// The port in the file.
        listed: u64,
        /// The port that the server uses.
        port: u16,
    },
}
