//! Starts real servers, and waits for them.

use std::path::PathBuf;
use std::time::Instant;

use crossbeam_channel::{Receiver, RecvTimeoutError};
use harness::{BOUND, Site, poll};
use raft_replica::{
    Builder, ConditionKind, Config, Entry, Event, Pid, Replica, StartError, StateMachine, Status,
};
use serde::{Deserialize, Serialize};

/// Adds the first byte of each command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sum(pub u64);

impl StateMachine for Sum {
    type Command = Vec<u8>;
    type Response = u64;

    fn apply(&mut self, command: Vec<u8>, _: &Entry) -> u64 {
        self.0 += u64::from(command[0]);
        self.0
    }
}

/// A cluster whose servers listen on sockets in a temporary directory.
pub(crate) struct Cluster {
    pub site: Site,
    pub config: Config,
}

impl Cluster {
    pub(crate) fn new(servers: u32) -> Self {
        let site = Site::empty();
        Self { config: config(&site, 1..=servers), site }
    }

    pub(crate) fn data(&self, pid: u32) -> PathBuf {
        self.site.data(pid)
    }

    pub(crate) fn builder<M: StateMachine>(&self, pid: u32) -> Builder<M> {
        Replica::builder(&self.config, Pid::new(pid), self.data(pid)).timeout(BOUND)
    }

    pub(crate) fn start(&self, pid: u32) -> Result<Replica<Sum>, StartError> {
        self.start_with(&self.config, pid)
    }

    pub(crate) fn start_with(&self, config: &Config, pid: u32) -> Result<Replica<Sum>, StartError> {
        let builder = Replica::builder(config, Pid::new(pid), self.data(pid));
        builder.timeout(BOUND).start(Sum::default())
    }

    pub(crate) fn start_all(&self) -> Vec<Replica<Sum>> {
        self.config.pids().iter().map(|pid| self.start(pid.as_u32()).unwrap()).collect()
    }
}

pub(crate) fn config(site: &Site, pids: impl IntoIterator<Item = u32>) -> Config {
    let mut builder = Config::builder();
    for pid in pids {
        builder = builder.server(Pid::new(pid), site.url(pid));
    }
    builder.build().unwrap()
}

/// Blocks until such an event arrives.
#[track_caller]
pub(crate) fn wait_for_event(events: &Receiver<Event>, is_awaited: impl Fn(&Event) -> bool) {
    let deadline = Instant::now() + BOUND;
    while !is_awaited(&events.recv_deadline(deadline).unwrap()) {}
}

/// Blocks until the server's status satisfies a predicate. This polls, since not every change
/// causes an event.
#[track_caller]
pub(crate) fn wait_for_status(
    server: &Replica<impl StateMachine>,
    is_awaited: impl Fn(&Status) -> bool,
) {
    poll("a status", || server.status(), is_awaited);
}

/// Blocks until the server reports a condition of this kind about exactly these servers.
#[track_caller]
pub(crate) fn wait_for_condition(
    server: &Replica<impl StateMachine>,
    kind: ConditionKind,
    servers: &[Pid],
) {
    wait_for_status(server, |status| {
        status.conditions.iter().any(|it| it.kind == kind && it.servers == servers)
    });
}

/// Blocks until the server is ready, so that its own disk stores each committed entry. A response
/// shows that only for a quorum.
#[track_caller]
pub(crate) fn wait_until_ready(server: &Replica<impl StateMachine>) {
    wait_for_status(server, |_| server.ready().is_ok());
}

/// Blocks until the events of a server end, and checks the reason in its status.
#[track_caller]
pub(crate) fn wait_for_stop(server: &Replica<impl StateMachine>, reason: &str) {
    let deadline = Instant::now() + BOUND;
    let events = server.subscribe();
    let end = std::iter::repeat_with(|| events.recv_deadline(deadline)).find_map(Result::err);
    let status = server.status().to_string();
    assert_eq!(end, Some(RecvTimeoutError::Disconnected), "{status}");
    assert!(status.starts_with("stopped: ") && status.contains(reason), "{status}");
}
