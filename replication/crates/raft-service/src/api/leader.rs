//! Follows the replica's events to track which server is the leader, and whether the replica is
//! still running.

use std::collections::BTreeMap;
use std::future::pending;
use std::thread;
use std::time::Duration;

use axum::http::{HeaderValue, Uri};
use crossbeam_channel::{Receiver, RecvError, after, never, select_biased};
use raft_replica::{Config, Event, Pid};
use tokio::sync::watch;

use crate::error::{Context, Error};

/// A server that has known no leader for this long considers itself cut off from the cluster. For
/// comparison, a failover usually takes less than a second.
const MAX_ELECTION_TIME: Duration = Duration::from_secs(3);

/// The `public_url`s of a configuration.
#[derive(Debug, Default)]
pub(super) struct PublicUrls {
    by_pid: BTreeMap<Pid, HeaderValue>,
    pub urls: Vec<Uri>,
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
            if uri.scheme().is_none() || uri.host().is_none() {
                return Err(Error::new(invalid));
            }
            urls.urls.push(uri);
            urls.by_pid.insert(pid, url.parse().context(&invalid)?);
        }
        Ok(urls)
    }

    pub(super) fn get(&self, pid: Pid) -> Option<&HeaderValue> {
        self.by_pid.get(&pid)
    }
}

/// Tells which server this server currently knows as the leader. The channel inside closes when the
/// replica stops.
#[derive(Clone, Debug)]
pub(crate) struct Leader(watch::Receiver<Contact>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Leader(Pid),
    /// No leader is known, but an ordinary election may still be under way. Requests are accepted,
    /// and wait for the new leader.
    Election,
    /// There has been no leader for [`MAX_ELECTION_TIME`].
    CutOff,
}

impl Contact {
    fn leader(self) -> Option<Pid> {
        match self {
            Self::Leader(pid) => Some(pid),
            Self::Election | Self::CutOff => None,
        }
    }
}

impl Leader {
    pub(super) fn follow(events: Receiver<Event>) -> Result<Self, Error> {
        let (sender, receiver) = watch::channel(Contact::Election);
        let builder = thread::Builder::new().name("service-events".to_owned());
        builder.spawn(move || follow(&events, &sender)).context("cannot start a thread")?;
        Ok(Self(receiver))
    }

    pub(super) fn pid(&self) -> Option<Pid> {
        self.0.borrow().leader()
    }

    /// Waits until `is_wanted` returns true for the current leader, which is `None` while no leader
    /// is known. If the replica stops first, this waits forever.
    pub(crate) async fn wait_until(&self, is_wanted: impl Fn(Option<Pid>) -> bool) {
        let has_stopped =
            self.0.clone().wait_for(|contact| is_wanted(contact.leader())).await.is_err();
        if has_stopped {
            pending::<()>().await;
        }
    }

    pub(super) fn is_cut_off(&self) -> bool {
        *self.0.borrow() == Contact::CutOff
    }

    /// Waits until this server is cut off, or its replica stops.
    pub(super) async fn lost(&self) {
        // The error means that the replica stopped.
        let _ = self.0.clone().wait_for(|&contact| contact == Contact::CutOff).await;
    }

    pub(super) fn has_replica_stopped(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(super) async fn replica_stopped(&self) {
        let mut leader = self.0.clone();
        while leader.changed().await.is_ok() {}
    }
}

/// Updates `contact` from the replica's events, until the replica stops.
fn follow(events: &Receiver<Event>, contact: &watch::Sender<Contact>) {
    let mut election_end = after(MAX_ELECTION_TIME);
    loop {
        select_biased! {
            recv(events) -> event => match event {
                Ok(Event::Leader(Some(pid))) => {
                    contact.send_replace(Contact::Leader(pid));
                    election_end = never();
                }
                Ok(Event::Leader(None)) => {
                    contact.send_replace(Contact::Election);
                    election_end = after(MAX_ELECTION_TIME);
                }
                Ok(_) => {}
                Err(RecvError) => return,
            },
            recv(election_end) -> _ => {
                contact.send_replace(Contact::CutOff);
            }
        }
    }
}
