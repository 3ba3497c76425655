//! Clusters for the tests, and waits with a time limit.

mod proxy;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::{BOUND, Site, free_address, poll, within_bound};
use raft_cluster::crossbeam_channel::RecvTimeoutError;
use raft_cluster::testing::Network;
use raft_cluster::{
    Builder, Bytes, Config, Envelope, Event, FinalReport, Loss, LossError, Mailbox, NoAnswer,
    PeerStats, Pid, Receiver, Rejection, ReturnReason, SecretKey, Server, ServerEntry, StartError,
};
use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Level};

pub use proxy::Proxy;

pub const ONE: Pid = Pid::new(1);
pub const TWO: Pid = Pid::new(2);
pub const THREE: Pid = Pid::new(3);

/// Longer than any test takes.
pub const DAY: Duration = Duration::from_secs(86_400);

/// A configuration whose servers listen on addresses that no other test uses.
pub struct Cluster {
    pub config: Config,
    keys: BTreeMap<Pid, SecretKey>,
    network: Option<Network>,
    _site: Option<Site>,
}

impl Cluster {
    /// Configures servers 1 to `total` with sockets in a temporary folder.
    pub fn new(total: u32) -> Self {
        let site = Site::empty();
        let cluster = Self::at(total, |pid| site.url(pid.as_u32()));
        Self { _site: Some(site), ..cluster }
    }

    /// Returns a cluster over libzmq, and one over TLS.
    pub fn with_each_transport(total: u32) -> [Self; 2] {
        [Self::new(total), Self::new(total).with_keys()]
    }

    /// Configures servers 1 to `total` over TCP.
    pub fn over_tcp(total: u32) -> Self {
        Self::at(total, |_| free_url())
    }

    /// Configures servers 1 to `total` on a simulated network.
    pub fn simulated(total: u32) -> Self {
        let network = Some(Network::new(total.into()));
        Self { network, ..Self::at(total, |pid| format!("server-{pid}:1")) }
    }

    fn at(total: u32, url: impl Fn(Pid) -> String) -> Self {
        let config = config((1..=total).map(Pid::new).map(|pid| ServerEntry::new(pid, url(pid))));
        Self { config, keys: BTreeMap::new(), network: None, _site: None }
    }

    /// Gives each server a key.
    pub fn with_keys(mut self) -> Self {
        let pids = self.config.pids().to_vec();
        self.keys = pids.iter().map(|pid| (*pid, SecretKey::generate().unwrap())).collect();
        self.config = self.only(&pids);
        self
    }

    pub fn secret_key(&self, pid: Pid) -> &SecretKey {
        &self.keys[&pid]
    }

    pub fn network(&self) -> &Network {
        self.network.as_ref().expect("the cluster is simulated")
    }

    pub fn url(&self, pid: Pid) -> &str {
        self.config.url(pid).unwrap()
    }

    /// Returns the configuration reduced to these servers.
    pub fn only(&self, pids: &[Pid]) -> Config {
        config(pids.iter().map(|pid| self.entry(*pid, self.url(*pid))))
    }

    /// Returns the configuration with another url for one server.
    pub fn moved(&self, moved: Pid, url: &str) -> Config {
        let entry = |&pid: &Pid| self.entry(pid, if pid == moved { url } else { self.url(pid) });
        config(self.config.pids().iter().map(entry))
    }

    fn entry(&self, pid: Pid, url: &str) -> ServerEntry {
        let entry = ServerEntry::new(pid, url);
        match self.keys.get(&pid) {
            Some(key) => entry.public_key(key.public_key()),
            None => entry,
        }
    }

    pub fn builder(&self, pid: Pid) -> Builder {
        self.builder_with(&self.config, pid)
    }

    /// Returns the builder of a server whose configuration differs from that of the others.
    pub fn builder_with(&self, config: &Config, pid: Pid) -> Builder {
        match (&self.network, self.keys.get(&pid)) {
            (Some(network), _) => builder(config, pid).network(network),
            (None, Some(key)) => builder(config, pid).secret_key(key.clone()),
            (None, None) => builder(config, pid),
        }
    }

    /// Starts one server.
    pub fn start(&self, pid: Pid) -> (Mailbox, Server) {
        start(self.builder(pid))
    }

    /// Starts servers 1 to `N`, and waits until all peers are up.
    pub fn start_all<const N: usize>(&self) -> [(Mailbox, Server); N] {
        self.start_all_with(|builder| builder)
    }

    /// Starts servers like [`Cluster::start_all`], but with these options.
    pub fn start_all_with<const N: usize>(
        &self,
        options: impl Fn(Builder) -> Builder,
    ) -> [(Mailbox, Server); N] {
        let pids = self.config.pids();
        let servers = std::array::from_fn(|at| start(options(self.builder(pids[at]))));
        for (_, server) in &servers {
            for _ in 1..N {
                await_event(server, |event| matches!(event, Event::Up { .. }));
            }
        }
        servers
    }
}

/// Returns the builder of a server in which no peer times out. Its short
/// heartbeat reveals a lost frame soon.
pub fn builder(config: &Config, pid: Pid) -> Builder {
    let heartbeat = Duration::from_millis(100);
    Server::builder(config, pid).peer_timeout(DAY).heartbeat(heartbeat)
}

/// Starts a server that logs to the output of the test.
pub fn start(builder: Builder) -> (Mailbox, Server) {
    let _guard = log_to_test();
    builder.start().unwrap()
}

/// Starts a server whose url has this host, and returns its port. Other processes may listen on the
/// same addresses, so only a successful start proves that a port is free.
pub fn start_at_free_port(
    cluster: &Cluster,
    pid: Pid,
    host: &str,
) -> Result<(u16, (Mailbox, Server)), StartError> {
    let mut errors = Vec::new();
    for _ in 0..10 {
        let port = TcpListener::bind("0.0.0.0:0").unwrap().local_addr().unwrap().port();
        let config = cluster.moved(pid, &format!("{host}:{port}"));
        match cluster.builder_with(&config, pid).start() {
            Err(error @ StartError::Bind { .. }) => errors.push(error),
            started => return Ok((port, started?)),
        }
    }
    panic!("the server cannot start at {host}: {errors:?}");
}

pub fn config(entries: impl IntoIterator<Item = ServerEntry>) -> Config {
    let mut builder = Config::builder();
    for entry in entries {
        builder = builder.entry(entry);
    }
    builder.build().unwrap()
}

/// Returns a TCP url that no other test uses.
pub fn free_url() -> String {
    format!("tcp://{}", free_address())
}

/// Logs to the output of the test, which is shown if the test fails. This applies to all servers
/// that this thread starts. Returns `None` if the test installed its own subscriber.
fn log_to_test() -> Option<DefaultGuard> {
    if !tracing::dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
        return None;
    }
    let log = tracing_subscriber::fmt().with_max_level(Level::DEBUG).with_ansi(false);
    Some(tracing::subscriber::set_default(log.with_test_writer().finish()))
}

/// A call of `ask` on a thread of its own, which does not time out within a test.
pub struct Call(JoinHandle<Result<Envelope, NoAnswer>>);

impl Call {
    pub fn start(server: &Server, peer: Pid, msg: impl Into<Bytes>) -> Self {
        let asker = server.asker();
        let msg = msg.into();
        Self(thread::spawn(move || asker.ask(peer, msg, DAY)))
    }

    pub fn result(self) -> Result<Envelope, NoAnswer> {
        within_bound("the call returns", move || self.0.join().unwrap())
    }
}

/// Returns the next envelope of the inbox.
pub fn receive(mailbox: &Mailbox) -> Envelope {
    mailbox.inbox.recv_timeout(BOUND).expect("an envelope arrives")
}

/// Yields items of the channel until it is disconnected.
pub fn until_end<T>(channel: &Receiver<T>) -> impl Iterator<Item = T> {
    std::iter::from_fn(|| match channel.recv_timeout(BOUND) {
        Ok(item) => Some(item),
        Err(RecvTimeoutError::Disconnected) => None,
        Err(RecvTimeoutError::Timeout) => {
            panic!("timed out: the channel yields no item and stays connected")
        }
    })
}

/// Skips events until one matches, and returns it.
pub fn await_event(server: &Server, is_wanted: impl Fn(&Event) -> bool) -> Event {
    let mut skipped = Vec::new();
    loop {
        match server.events().recv_timeout(BOUND) {
            Ok(event) if is_wanted(&event) => return event,
            Ok(event) => skipped.push(event),
            Err(error) => panic!("server {}: {error} after {skipped:?}", server.pid()),
        }
    }
}

/// Waits until the server reports a rejection for this reason.
pub fn await_rejection(server: &Server, wanted: Rejection) {
    let is_wanted =
        |event: &Event| matches!(event, Event::Rejected { reason, .. } if *reason == wanted);
    await_event(server, is_wanted);
}

/// Waits for the next undelivered envelope. Returns the peer, the id of the envelope and the
/// reason.
pub fn await_returned(server: &Server) -> (Pid, i64, ReturnReason) {
    match await_event(server, |event| matches!(event, Event::Returned { .. })) {
        Event::Returned { peer, envelope, reason, .. } => (peer, envelope.msg_id, reason),
        other => unreachable!("{other}"),
    }
}

/// Polls the statistics of a peer until they match. No event reports these changes.
pub fn await_stats(server: &Server, peer: Pid, is_wanted: impl Fn(&PeerStats) -> bool) {
    let is_wanted = |stats: &Option<PeerStats>| stats.as_ref().is_some_and(&is_wanted);
    poll("the statistics of a peer", || server.stats_of(peer), is_wanted);
}

/// Waits until server 1 is connected to server 2, so that it will notice when server 2 crashes.
pub fn await_connection(server: &Server, (one, two): (&Mailbox, &Mailbox)) {
    one.outbox.send(Envelope::to(TWO, "do you hear me?")).unwrap();
    assert_eq!(receive(two).msg, "do you hear me?");
    await_stats(server, TWO, |peer| peer.acknowledged == 1);
}

/// Finishes the server, which must not have lost anything.
pub fn finish(server: Server) -> FinalReport {
    within_bound("the server finishes", move || server.finish()).unwrap()
}

/// Finishes the server, which must fail. Returns the error.
pub fn fail_to_finish(server: Server) -> LossError {
    within_bound("the server finishes", move || server.finish()).unwrap_err()
}

/// Shuts the server down, which must not fail.
#[track_caller]
pub fn shut_down(server: Server) -> FinalReport {
    try_shut_down(server).unwrap()
}

/// Shuts down a server for which a race decides whether it loses messages. All its losses must be
/// of the expected kind.
#[track_caller]
pub fn shut_down_allowing(server: Server, is_expected: fn(&Loss) -> bool) -> FinalReport {
    match try_shut_down(server) {
        Ok(report) => report,
        Err(error) => {
            assert!(error.report.losses.iter().all(is_expected), "{error}");
            *error.report
        }
    }
}

pub fn is_unread(loss: &Loss) -> bool {
    matches!(loss, Loss::Unread { .. })
}

pub fn try_shut_down(server: Server) -> Result<FinalReport, LossError> {
    within_bound("the server shuts down", move || server.shutdown())
}
