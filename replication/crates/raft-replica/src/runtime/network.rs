//! The connections with the other servers.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender};
use parking_lot::RwLock;
use raft_cluster::{Config, ConfigBuilder, Envelope, Mailbox, Pid, Server, ServerEntry};

use crate::engine::packet::Packet;
use crate::membership::{Address, Servers};
use crate::status::{Condition, ConditionKind};

/// Wraps this process's `raft_cluster::Server`, which is the transport. The engine decides which
/// peers it connects to.
pub(crate) struct Network {
    /// The configuration with which the process started.
    config: Config,
    lanes: Arc<Lanes>,
    mailbox: Mailbox,
    server: Option<Server>,
}

/// Holds two outboxes for each peer: one for urgent packets such as heartbeats, and one for bulk
/// packets with entries, commands or snapshots. This keeps large transfers from delaying
/// heartbeats.
#[derive(Debug, Default)]
pub(super) struct Lanes(RwLock<BTreeMap<Pid, Outboxes>>);

#[derive(Debug)]
struct Outboxes {
    urgent: Sender<Envelope>,
    bulk: Sender<Envelope>,
}

impl Network {
    pub(crate) fn new(config: Config, mailbox: Mailbox, server: Server) -> Self {
        Self { config, lanes: Arc::default(), mailbox, server: Some(server) }
    }

    /// Returns a copy of `config` that lists only the server `pid`. The transport starts with this
    /// copy and gets its peers from the engine later, because the configuration file may still list
    /// keys that the cluster has revoked.
    pub(crate) fn own_config(config: &Config, pid: Pid) -> ConfigBuilder {
        let mut builder = Config::builder();
        if let Some(name) = config.cluster() {
            builder = builder.cluster(name);
        }
        let Some(url) = config.url(pid) else { return builder };
        let mut entry = ServerEntry::new(pid, url);
        for &key in config.public_keys(pid) {
            entry = entry.public_key(key);
        }
        if let Some(address) = config.listen(pid) {
            entry = entry.listen(address.to_string());
        }
        builder.entry(entry)
    }

    pub(super) fn lanes(&self) -> &Arc<Lanes> {
        &self.lanes
    }

    pub(super) fn inbox(&self) -> &Receiver<Envelope> {
        &self.mailbox.inbox
    }

    pub(super) fn events(&self) -> &Receiver<raft_cluster::Event> {
        self.server().events()
    }

    pub(super) fn stats(&self) -> raft_cluster::Stats {
        self.server().stats()
    }

    /// Replaces the transport's peers. A peer that the transport rejects, for example because its
    /// entry conflicts with that of another peer, is left out. Returns a warning for each rejected
    /// peer.
    pub(super) fn set_peers(&self, peers: &Servers) -> Result<Vec<Condition>, Box<dyn Error>> {
        let mut builder = Self::own_config(&self.config, self.server().pid());
        let mut unusable = Vec::new();
        for (&server, address) in peers {
            match with_peer(builder.clone(), server, address) {
                Ok(extended) => builder = extended,
                Err(error) => {
                    let message = format!(
                        "cannot connect to server {server}: {error}; correct its entry with `reconfigure`"
                    );
                    let warning = Condition::warning(ConditionKind::Unreachable, message);
                    unusable.push(warning.about([server]));
                }
            }
        }
        self.server().reconfigure(&builder.build()?)?;
        let mut lanes = self.lanes.0.write();
        let mut former = std::mem::take(&mut *lanes);
        for pid in self.server().peers() {
            if let Some(outboxes) = former.remove(&pid).or_else(|| self.open_outboxes(pid)) {
                lanes.insert(pid, outboxes);
            }
        }
        Ok(unusable)
    }

    #[expect(clippy::expect_used, reason = "the server is missing only after the drop")]
    fn server(&self) -> &Server {
        self.server.as_ref().expect("only `drop` takes the server")
    }

    fn open_outboxes(&self, pid: Pid) -> Option<Outboxes> {
        let urgent = self.server().outbox_to(pid)?;
        let bulk = self.server().outbox_to(pid)?;
        Some(Outboxes { urgent, bulk })
    }
}

impl Drop for Network {
    /// Shuts the transport down while the outboxes are still open. Merely dropping it would wait
    /// for a slow peer without a bound, and tell the peers that no further process will follow.
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            // Raft resends whatever is lost, so the result does not matter.
            let _ = server.shutdown();
        }
    }
}

fn with_peer(
    builder: ConfigBuilder,
    pid: Pid,
    address: &Address,
) -> Result<ConfigBuilder, Box<dyn Error>> {
    let mut entry = ServerEntry::new(pid, &address.url);
    for key in &address.keys {
        entry = entry.public_key(key.0.parse()?);
    }
    let builder = builder.entry(entry);
    builder.clone().build()?;
    Ok(builder)
}

impl Lanes {
    /// Queues a packet for a peer without blocking. Drops the packet and returns `false` if the
    /// peer is unknown or its outbox is full.
    pub(super) fn send(&self, to: Pid, packet: &Packet) -> bool {
        let lanes = self.0.read();
        let Some(outboxes) = lanes.get(&to) else { return false };
        let outbox = if packet.is_bulk() { &outboxes.bulk } else { &outboxes.urgent };
        let envelope = Envelope::to(to, packet.encode()).or_return();
        outbox.try_send(envelope).is_ok()
    }
}
