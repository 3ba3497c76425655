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

/// A server of the transport, whose peers the engine chooses.
pub(crate) struct Network {
    /// The configuration with which the process started.
    config: Config,
    lanes: Arc<Lanes>,
    mailbox: Mailbox,
    server: Server,
}

/// Two outboxes for each peer, so that entries, commands and snapshots do not delay heartbeats.
#[derive(Debug, Default)]
pub(super) struct Lanes(RwLock<BTreeMap<Pid, Outboxes>>);

#[derive(Debug)]
struct Outboxes {
    urgent: Sender<Envelope>,
    bulk: Sender<Envelope>,
}

impl Network {
    pub(crate) fn new(config: Config, mailbox: Mailbox, server: Server) -> Self {
        Self { config, lanes: Arc::default(), mailbox, server }
    }

    /// Returns a configuration without peers. The transport starts with it, since the file may list revoked keys.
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
        self.server.events()
    }

    pub(super) fn stats(&self) -> raft_cluster::Stats {
        self.server.stats()
    }

    /// Replaces the peers. Returns a warning for each peer that the transport rejects, for example
    /// because it conflicts with another peer.
    pub(super) fn set_peers(&self, peers: &Servers) -> Result<Vec<Condition>, Box<dyn Error>> {
        let mut builder = Self::own_config(&self.config, self.server.pid());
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
        self.server.reconfigure(&builder.build()?)?;
        let mut lanes = self.lanes.0.write();
        let mut former = std::mem::take(&mut *lanes);
        for pid in self.server.peers() {
            if let Some(outboxes) = former.remove(&pid).or_else(|| self.open_outboxes(pid)) {
                lanes.insert(pid, outboxes);
            }
        }
        Ok(unusable)
    }

    fn open_outboxes(&self, pid: Pid) -> Option<Outboxes> {
        let urgent = self.server.outbox_to(pid)?;
        let bulk = self.server.outbox_to(pid)?;
        Some(Outboxes { urgent, bulk })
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
    /// Sends a packet, or drops it if there is no space. Returns whether it was sent.
    pub(super) fn send(&self, to: Pid, packet: &Packet) -> bool {
        let lanes = self.0.read();
        let Some(outboxes) = lanes.get(&to) else { return false };
        let outbox = if packet.is_bulk() { &outboxes.bulk } else { &outboxes.urgent };
        let envelope = Envelope::to(to, packet.encode()).or_return();
        outbox.try_send(envelope).is_ok()
    }
}
