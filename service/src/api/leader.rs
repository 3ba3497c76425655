//! Follows the events of the replica: who leads, and whether the replica still runs.

use std::collections::HashMap;
use std::thread;

use axum::http::{HeaderValue, Uri};
use crossbeam_channel::Receiver;
use raft_replica::{Config, Event, Pid};
use tokio::sync::watch;

use crate::error::{Context, Error};

/// The `public_url`s of a configuration.
#[derive(Debug, Default)]
pub(super) struct PublicUrls {
    by_pid: HashMap<Pid, HeaderValue>,
    pub hosts: Vec<String>,
}

impl PublicUrls {
    pub(super) fn of(config: &Config) -> Result<Self, Error> {
        let mut urls = Self::default();
        for &pid in config.pids() {
            let Some(url) = config.info(pid).and_then(|info| info.get("public_url")) else {
                continue;
            };
            let invalid =
                format!("the `public_url` of server {pid} must be like https://example.com:8080");
            let url = url.as_str().unwrap_or_default();
            let uri: Uri = url.parse().context(&invalid)?;
            let (Some(_), Some(host)) = (uri.scheme(), uri.host()) else {
                return Err(Error::new(invalid));
            };
            urls.hosts.push(host.to_owned());
            urls.by_pid.insert(pid, url.parse().context(&invalid)?);
        }
        Ok(urls)
    }

    pub(super) fn get(&self, pid: Pid) -> Option<&HeaderValue> {
        self.by_pid.get(&pid)
    }
}

/// The leader, as far as this server knows it. The sender is dropped when the replica stops.
#[derive(Debug)]
pub(super) struct Leader(watch::Receiver<Option<Pid>>);

impl Leader {
    pub(super) fn follow(events: Receiver<Event>) -> Result<Self, Error> {
        let (sender, receiver) = watch::channel(None);
        let follow = move || {
            for event in events {
                if let Event::Leader(leader) = event {
                    sender.send_replace(leader);
                }
            }
        };
        let builder = thread::Builder::new().name("service-events".to_owned());
        builder.spawn(follow).context("cannot start a thread")?;
        Ok(Self(receiver))
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        *self.0.borrow()
    }

    pub(super) fn has_replica_stopped(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(super) async fn replica_stopped(&self) {
        let mut leader = self.0.clone();
        while leader.changed().await.is_ok() {}
    }
}
