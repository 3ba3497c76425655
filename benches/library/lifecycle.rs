//! Starting and ending a server whose peers keep running, as in a rolling restart.

use std::cell::LazyCell;
use std::time::{Duration, Instant};

use criterion::{Criterion, SamplingMode};
use harness::BOUND;
use raft_cluster::{Config, Envelope, Mailbox, Pid, Server};

use crate::cluster::ONE;

/// Measures a start until all peers have acknowledged a message, and a shutdown after that.
pub fn start_and_end(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("server");
    group.sampling_mode(SamplingMode::Flat);
    for peers in [2, 100] {
        // A run that skips these benchmarks need not start the peers.
        let star = LazyCell::new(|| Star::new(peers));
        group.bench_function(format!("start and reach {peers} peers"), |bencher| {
            bencher.iter_custom(|count| (0..count).map(|_| star.run_server().start).sum());
        });
        group.bench_function(format!("shut down with {peers} peers"), |bencher| {
            bencher.iter_custom(|count| (0..count).map(|_| star.run_server().shutdown).sum());
        });
    }
    group.finish();
}

/// The running peers of server 1. They do not list each other, because the heartbeats among a
/// hundred servers in one process would cost more than the work of server 1.
struct Star {
    config: Config,
    peers: Vec<(Mailbox, Server)>,
}

struct Times {
    start: Duration,
    shutdown: Duration,
}

impl Star {
    fn new(peers: u16) -> Self {
        let config = Config::local(peers + 1);
        let peers = config.pids()[1..].iter().map(|&pid| start_peer(&config, pid)).collect();
        Self { config, peers }
    }

    /// Starts server 1, lets it reach all peers, and shuts it down.
    fn run_server(&self) -> Times {
        let began = Instant::now();
        let (mailbox, server) = Server::start(&self.config, ONE).expect("it starts");
        mailbox.outbox.send(Envelope::broadcast("hello")).expect("it runs");
        for peer in server.peers() {
            server.flush(peer, BOUND).expect("the peer acknowledges");
        }
        let start = began.elapsed();

        let began = Instant::now();
        server.shutdown().expect("nothing is lost");
        let shutdown = began.elapsed();

        for (mailbox, _) in &self.peers {
            mailbox.inbox.try_recv().expect("the message has arrived");
        }
        Times { start, shutdown }
    }
}

/// Starts a server that lists only itself and server 1.
fn start_peer(all: &Config, pid: Pid) -> (Mailbox, Server) {
    let url = |pid| all.url(pid).expect("it is listed");
    let pair = Config::builder().server(ONE, url(ONE)).server(pid, url(pid));
    Server::start(&pair.build().expect("it is valid"), pid).expect("it starts")
}
