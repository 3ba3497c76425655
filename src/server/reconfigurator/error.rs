//! The errors of a reconfiguration.

use thiserror::Error;

use crate::id::{Pid, list};
use crate::server::StartError;

/// The advice for a change after which old and new processes cannot talk to each other, such as a
/// new cluster name. A rolling restart would lose messages. Stopping all servers while messages are
/// still in flight would lose some too.
const RESTART_ALL: &str =
    "stop the traffic and wait until it has arrived, stop all servers, and only then start them";

/// Why a running server rejected a configuration. It keeps its current configuration.
#[derive(Error)]
#[non_exhaustive]
pub enum ReconfigureError {
    /// The configuration does not list this server.
    #[error(
        "server {pid} is not listed in the configuration, which lists {}: it keeps its current \
         configuration (to remove the server from the cluster, shut it down)",
        list(.listed)
    )]
    #[non_exhaustive]
    NotListed {
        /// The pid of the server that has rejected the configuration.
        pid: Pid,
        /// The servers in the configuration.
        listed: Vec<Pid>,
    },
    /// With this configuration, the server would have to listen on another address. To move the
    /// server, stop its old process first. Otherwise two processes run with the same pid, and both
    /// get messages.
    #[error(
        "server {pid} listens on {current}, and the configuration says {listed}: to move a server, \
         stop it first, and only then start it at the new address"
    )]
    #[non_exhaustive]
    OtherUrl {
        /// The pid of the server that has rejected the configuration.
        pid: Pid,
        /// Where the server listens.
        current: String,
        /// Where the server would [listen](crate::Config::listen) with the new configuration.
        listed: String,
    },
    /// The field `listen` was added or removed. The server would still listen on the same address,
    /// but the field also decides whether it accepts connections from [public
    /// addresses](crate::Rejection::PublicAddress). Changing that needs a restart.
    #[error("{}: restart server {pid} to apply that", other_filter(*.refuses_public))]
    #[non_exhaustive]
    OtherFilter {
        /// The pid of the server that has rejected the configuration.
        pid: Pid,
        /// Whether the running server refuses connections from public addresses.
        refuses_public: bool,
    },
    /// The configuration belongs to another cluster. Servers with different cluster names cannot
    /// talk to each other. To rename a cluster, first stop sending, and wait until all messages
    /// have arrived. Then stop all servers, and only then start them again.
    #[error(
        "the configuration belongs to {}, but this server belongs to {}: to change the name of a \
         cluster, {RESTART_ALL}",
        cluster(.listed),
        cluster(.current)
    )]
    #[non_exhaustive]
    OtherCluster {
        /// The name of this server's cluster, if any.
        current: Option<String>,
        /// The name in the configuration, if there is one.
        listed: Option<String>,
    },
    /// The change would switch encryption on or off. A server with TLS cannot talk to one without.
    /// To switch, first stop sending, and wait until all messages have arrived. Then stop all
    /// servers, and only then start them again.
    #[error("{}, {RESTART_ALL}", other_security(*.has_keys))]
    #[non_exhaustive]
    OtherSecurity {
        /// Whether this server runs with TLS.
        has_keys: bool,
    },
    /// The server's secret key does not match the configuration.
    #[error("the server's secret key does not match the configuration")]
    #[non_exhaustive]
    Keys {
        /// What is wrong with the secret key, as a starting server would report it.
        source: StartError,
    },
    /// The server ended before it applied the whole change.
    #[error("the server has ended")]
    Ended,
}

fn cluster(name: &Option<String>) -> String {
    match name {
        Some(name) => format!("cluster {name:?}"),
        None => "a cluster without a name".to_owned(),
    }
}

fn other_filter(refuses_public: bool) -> &'static str {
    if refuses_public {
        "the new field `listen` admits connections from public addresses"
    } else {
        "without the field `listen`, connections from public addresses are refused"
    }
}

fn other_security(has_keys: bool) -> &'static str {
    if has_keys {
        "this server uses keys, but the configuration has none: to switch encryption off"
    } else {
        "this server runs without keys and cannot take any now: to switch encryption on"
    }
}
