//! The connection of the engine with the other servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_cluster::{Config, ConfigError, Mailbox, Pid, Server, ServerEntry};

use crate::membership::Address;
use crate::threads::links::Links;

pub(super) struct Network {
    own: Pid,
    /// The configuration with which the server has started.
    config: Config,
    pub(super) mailbox: Mailbox,
    pub(super) server: Server,
    pub(super) links: Arc<Links>,
}

impl Network {
    pub(super) fn new(
        own: Pid,
        config: Config,
        mailbox: Mailbox,
        server: Server,
        links: Arc<Links>,
    ) -> Self {
        Self { own, config, mailbox, server, links }
    }

    /// Connects this server with others, after the members have changed. Returns the servers from which it
    /// is disconnected now: the transport does not report them.
    pub(super) fn connect(&self, addresses: &BTreeMap<Pid, Address>) -> Vec<Pid> {
        // `Replica::reconfigure` has checked the addresses.
        let Ok(config) = self.config_with(addresses) else { return Vec::new() };
        let changes = self.server.reconfigure(&config).unwrap_or_default();
        self.links.update(&self.server);
        changes.removed
    }

    fn config_with(&self, addresses: &BTreeMap<Pid, Address>) -> Result<Config, ConfigError> {
        let mut builder = Config::builder();
        if let Some(name) = self.config.cluster() {
            builder = builder.cluster(name);
        }
        // This server listens where its own configuration says.
        let own = Address::of(&self.config, self.own);
        // An old membership can list a former server that had this server's url or key.
        let others =
            addresses.iter().filter(|(pid, other)| **pid != self.own && !own.replaces(other));
        for (&pid, address) in others.chain([(&self.own, &own)]) {
            let keys = address.public_keys.iter().filter_map(|key| key.parse().ok());
            let mut entry = ServerEntry::new(pid, address.url.clone());
            if let Some(listen) = self.config.listen(pid).filter(|_| pid == self.own) {
                entry = entry.listen(listen.to_string());
            }
            builder = builder.entry(keys.fold(entry, ServerEntry::public_key));
        }
        builder.build()
    }
}
