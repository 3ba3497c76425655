//! Addresses, configurations and keys of servers.

use std::collections::BTreeMap;
use std::env;

use anyhow::Result;
use harness::free_address;
use raft_cluster::{Builder, Config, Mailbox, Pid, SecretKey, Server, ServerEntry};
use serde::{Deserialize, Serialize};

pub const ONE: Pid = Pid::new(1);
pub const TWO: Pid = Pid::new(2);
pub const THREE: Pid = Pid::new(3);

/// A configuration that can be edited, and sent to a worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Servers {
    /// The url of each pid.
    pub urls: BTreeMap<u32, String>,
    has_keys: bool,
}

impl Servers {
    /// Lists these urls as servers 1, 2 and so on.
    pub fn at(urls: impl IntoIterator<Item: ToString>) -> Self {
        let urls = (1..).zip(urls.into_iter().map(|url| url.to_string())).collect();
        Self { urls, has_keys: false }
    }

    pub fn on_loopback(count: usize) -> Self {
        Self::at((0..count).map(|_| free_address()))
    }

    /// Gives each server its [`secret_key`].
    pub fn with_keys(self) -> Self {
        Self { has_keys: true, ..self }
    }

    /// Gives each server its [`secret_key`] if the environment variable `LAB_KEYS` is set.
    pub fn with_keys_on_request(self) -> Self {
        if env::var_os("LAB_KEYS").is_some() { self.with_keys() } else { self }
    }

    pub fn has_keys(&self) -> bool {
        self.has_keys
    }

    pub fn url(&self, pid: Pid) -> &str {
        &self.urls[&pid.as_u32()]
    }

    pub fn config(&self) -> Result<Config> {
        let mut builder = Config::builder();
        for (&pid, url) in &self.urls {
            let mut entry = ServerEntry::new(Pid::new(pid), url);
            if self.has_keys {
                entry = entry.public_key(secret_key(Pid::new(pid)).public_key());
            }
            builder = builder.entry(entry);
        }
        Ok(builder.build()?)
    }

    /// Starts a server without an idle timeout.
    pub fn start(&self, pid: Pid) -> Result<(Mailbox, Server)> {
        self.start_with(pid, |builder| builder)
    }

    pub fn start_with(
        &self,
        pid: Pid,
        options: impl FnOnce(Builder) -> Builder,
    ) -> Result<(Mailbox, Server)> {
        let config = self.config()?;
        let mut builder = Server::builder(&config, pid);
        if self.has_keys {
            builder = builder.secret_key(secret_key(pid));
        }
        Ok(options(builder).start()?)
    }
}

/// Derives a key from a pid, so that all processes know it. It protects nothing.
pub fn secret_key(pid: Pid) -> SecretKey {
    let base64 = format!("MC4CAQAwBQYDK2VwBCIEIA{:042}", pid.as_u32());
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n");
    pem.parse().expect("any 32 bytes are a key")
}
