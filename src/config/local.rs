//! Creates a configuration with free ports of this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener};

use super::{Config, Member};
use crate::id::Pid;

/// The first port that needs no special rights. The search begins here if the system names no free
/// port.
const FIRST: u16 = 1_024;

impl Config {
    /// Creates a configuration for tests and demonstrations. It has the servers 1 to `servers`, on
    /// free ports of `127.0.0.1`.
    ///
    /// There is at least one server, and at most one for each port.
    ///
    /// The ports are not reserved. If another program takes one before the server starts, the start
    /// fails. This cannot happen on the network of the feature `testing`, which has no ports.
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
        let ports = free_ports(servers.max(1));
        let member = |port| {
            let url = format!("tcp://127.0.0.1:{port}");
            Member { is_voter: true, url, listen: None, public_keys: Vec::new(), info: None }
        };
        let members: BTreeMap<_, _> =
            (1..).map(Pid::new).zip(ports.into_iter().map(member)).collect();
        let pids = members.keys().copied().collect();
        Self { pids, members, cluster: None, warnings: Vec::new() }
    }
}

/// Returns this many different ports of `127.0.0.1` that are free, as far as the system knows.
///
/// Keeps each port open until all are found, so that the system does not name a port twice. If the
/// process has no sockets left, it closes them and continues.
fn free_ports(count: u16) -> Vec<u16> {
    let count = usize::from(count);
    let mut kept = Vec::new();
    let mut ports = BTreeSet::new();
    let mut in_order = Vec::with_capacity(count);
    // These ports are tried if the system names no new one.
    let mut others = FIRST..=u16::MAX;
    while in_order.len() < count {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).ok();
        let named = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let named = named.map(|address| address.port()).filter(|port| !ports.contains(port));
        let Some(port) = named.or_else(|| others.find(|port| !ports.contains(port))) else { break };
        match listener {
            Some(listener) => kept.push(listener),
            None => kept.clear(),
        }
        ports.insert(port);
        in_order.push(port);
    }
    in_order
}
