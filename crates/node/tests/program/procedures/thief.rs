//! Poses as a server, with a copy of its secret key.

use harness::{Site, configuration, free_address};
use raft_cluster::{Config, Pid, SecretKey};
use serde_json::json;

use super::cluster::Cluster;
use crate::support::RunNode;

pub(super) struct Thief {
    pid: u32,
    key: SecretKey,
    /// The configuration at the time of the theft.
    config: Config,
}

impl Thief {
    pub(super) fn steal_key(cluster: &Cluster, pid: u32) -> Self {
        let key = SecretKey::load(cluster.hosts.key_file(pid)).unwrap();
        Self { pid, key, config: cluster.hosts.site.config() }
    }

    /// Tries to connect to each of these servers.
    pub(super) fn assert_is_refused(&self, cluster: &mut Cluster, victims: &[u32]) {
        // A victim that accepts the thief takes it for a new process of the real server.
        let acceptance = format!("peer {} has restarted", self.pid);
        for &victim in victims {
            let site = self.site_with(victim);
            let thief = site.server(self.pid, &["--stay", "--secret-key=."]);
            let is_rejection =
                |line: &String| line.contains("does not list the key of this server");
            cluster.wait_until("the rejection of the old key", |cluster| {
                let is_fooled = cluster.server(victim).has_printed(&acceptance);
                assert!(!is_fooled, "server {victim} still accepts the old key");
                thief.stdout.unread().iter().any(is_rejection)
            });
        }
    }

    /// Prepares the thief's files. They list only one peer, because a rejection names no peer.
    fn site_with(&self, victim: u32) -> Site {
        let site = Site::empty();
        let url = self.config.url(Pid::new(victim)).unwrap().to_owned();
        site.configure(&configuration(&[(victim, url), (self.pid, free_address().to_string())]));
        site.edit_entries(|pid, entry| {
            let key = self.config.public_key(Pid::new(pid)).unwrap();
            entry["public_key"] = json!(key.to_string());
        });
        self.key.save(site.key_file(self.pid)).unwrap();
        site
    }
}
