//! Starts real servers, and waits for them.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, tick};
use raft_replica::{
    Builder, Config, Entry, Event, Machine, Pid, Replica, StartError, StateMachine, Status,
};
use serde::{Deserialize, Serialize};

/// Much longer than anything takes here.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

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
    pub directory: tempfile::TempDir,
    pub config: Config,
}

impl Cluster {
    pub(crate) fn new(servers: u32) -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { config: config(directory.path(), 1..=servers), directory }
    }

    pub(crate) fn data(&self, pid: u32) -> PathBuf {
        self.directory.path().join(pid.to_string())
    }

    pub(crate) fn builder<M: Machine>(&self, pid: u32) -> Builder<M> {
        Replica::builder(&self.config, Pid::new(pid), self.data(pid)).timeout(TIMEOUT)
    }

    pub(crate) fn start(&self, pid: u32) -> Result<Replica<Sum>, StartError> {
        self.start_with(&self.config, pid)
    }

    pub(crate) fn start_with(&self, config: &Config, pid: u32) -> Result<Replica<Sum>, StartError> {
        let builder = Replica::builder(config, Pid::new(pid), self.data(pid));
        builder.timeout(TIMEOUT).start(Sum::default())
    }

    pub(crate) fn start_all(&self) -> Vec<Replica<Sum>> {
        self.config.pids().iter().map(|pid| self.start(pid.as_u32()).unwrap()).collect()
    }
}

pub(crate) fn config(directory: &Path, pids: impl IntoIterator<Item = u32>) -> Config {
    let mut builder = Config::builder();
    for pid in pids {
        let url = format!("ipc://{}", directory.join(format!("{pid}.socket")).display());
        builder = builder.server(Pid::new(pid), url);
    }
    builder.build().unwrap()
}

/// Blocks until such an event arrives.
#[track_caller]
pub(crate) fn wait_for_event(events: &Receiver<Event>, is_awaited: impl Fn(&Event) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_awaited(&events.recv_deadline(deadline).unwrap()) {}
}

/// Blocks until the server has such a status. This polls, since not every change has an event.
#[track_caller]
pub(crate) fn wait_for_status(
    server: &Replica<impl Machine>,
    is_awaited: impl Fn(&Status) -> bool,
) {
    let deadline = Instant::now() + TIMEOUT;
    let mut polls = tick(Duration::from_millis(10)).into_iter().take_while(|now| *now < deadline);
    assert!(polls.any(|_| is_awaited(&server.status())), "{}", server.status());
}

/// Blocks until the server is ready, so that its own disk has each committed entry. A response shows that only
/// for a quorum.
#[track_caller]
pub(crate) fn wait_until_ready(server: &Replica<impl Machine>) {
    wait_for_status(server, |_| server.ready().is_ok());
}

/// Blocks until the events of a server end, and checks the reason in its status.
#[track_caller]
pub(crate) fn wait_for_stop(server: &Replica<impl Machine>, reason: &str) {
    let deadline = Instant::now() + TIMEOUT;
    let events = server.events();
    let end = std::iter::repeat_with(|| events.recv_deadline(deadline)).find_map(Result::err);
    let status = server.status().to_string();
    assert_eq!(end, Some(RecvTimeoutError::Disconnected), "{status}");
    assert!(status.starts_with("stopped: ") && status.contains(reason), "{status}");
}
