//! The list of servers, as the log records it.

use std::collections::{BTreeMap, BTreeSet};

use raft_cluster::{Config, Pid};
use serde::{Deserialize, Serialize};

use crate::membership::{Address, Key, Servers, Suffrage, VoterFieldError, servers_of};

/// The servers that a cluster or a configuration lists. During a membership change, the actual
/// members can differ from this list.
///
/// The log does not record `listen`, and of `info` only the field `voter`, so the list lacks the
/// rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServerList {
    /// The name of the cluster, if it has one.
    pub cluster: Option<String>,
    /// The servers, by their pids.
    pub servers: BTreeMap<Pid, ListedServer>,
}

/// A server of a [`ServerList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedServer {
    /// The url at which its peers connect to it.
    pub url: String,
    /// The public keys that it may use.
    pub keys: BTreeSet<String>,
    /// Whether it is listed as a voter, and not as a permanent learner.
    pub voter: bool,
}

impl ServerList {
    pub(super) fn new(cluster: Option<&str>, target: Servers) -> Self {
        let mut servers = BTreeMap::new();
        for (pid, address) in target {
            let keys = address.keys.into_iter().map(|key| key.0).collect();
            let voter = address.suffrage == Suffrage::Voter;
            servers.insert(pid, ListedServer { url: address.url, keys, voter });
        }
        Self { cluster: cluster.map(str::to_owned), servers }
    }

    pub(super) fn into_target(self) -> Servers {
        let mut target = Servers::new();
        for (pid, server) in self.servers {
            let keys = server.keys.into_iter().map(Key).collect();
            let suffrage = if server.voter { Suffrage::Voter } else { Suffrage::Learner };
            target.insert(pid, Address { url: server.url, keys, suffrage });
        }
        target
    }
}

impl TryFrom<&Config> for ServerList {
    type Error = VoterFieldError;

    fn try_from(config: &Config) -> Result<Self, Self::Error> {
        Ok(Self::new(config.cluster(), servers_of(config)?))
    }
}
