//! A simulated network for your own tests. All servers run in one process, without sockets or
//! ports, and the test causes the network faults. This module requires the feature `testing`:
//!
//! ```toml
//! [dev-dependencies]
//! raft-cluster = { path = "../raft-cluster", features = ["testing"] }
//! ```
//!
//! The servers are real: they run the same threads and the same protocol as over libzmq, in real
//! time, and give the same guarantees. Only the transport is different. A
//! [`Service`](crate::Service) or a [`Job`](crate::Job) joins a network with
//! `.options(|server| server.network(&network))`.
//!
//! # Finding a bug in a replicated counter
//!
//! In this example one server counts, and a second server stores the count on its disk.
//!
//! Between two running processes each message arrives exactly once, so the count is correct
//! whenever you try it by hand. The following test kills the second server and restarts it. The
//! seed decides when:
//!
//! ```
//! use std::collections::HashSet;
//! use std::time::Duration;
//!
//! use raft_cluster::testing::Network;
//! use raft_cluster::{Bytes, Config, Envelope, Pid, Server};
//!
//! #[derive(Default)]
//! struct Disk {
//!     count: u64,
//!     handled: HashSet<Bytes>,
//! }
//!
//! fn apply(disk: &mut Disk, _envelope: &Envelope) {
//!     disk.count += 1;
//! }
//!
//! /// Counts to ten, and returns the count on the disk.
//! fn play(
//!     seed: u64,
//!     apply: fn(&mut Disk, &Envelope),
//! ) -> Result<u64, Box<dyn std::error::Error>> {
//!     let mut random = fastrand::Rng::with_seed(seed);
//!     let network = Network::new(seed);
//!     let config = Config::local(2);
//!     let one = Pid::new(1);
//!     let two = Pid::new(2);
//!     let start = |pid| Server::builder(&config, pid).network(&network).start();
//!     let (counting, server_1) = start(one)?;
//!     let (keeping, server_2) = start(two)?;
//!     // Each message consists of a unique id.
//!     let increment = || Envelope::to(two, fastrand::u128(..).to_string());
//!
//!     // Delays the acknowledgements, among others.
//!     network.delay(one, two, Duration::ZERO..Duration::from_millis(20));
//!     let mut disk = Disk::default();
//!     let before_the_crash = random.i64(1..10);
//!     for _ in 0..before_the_crash {
//!         counting.outbox.send(increment())?;
//!         apply(&mut disk, &keeping.inbox.recv()?);
//!     }
//!     server_2.abort();
//!
//!     let (keeping, server_2) = start(two)?;
//!     for _ in before_the_crash..10 {
//!         counting.outbox.send(increment())?;
//!     }
//!     // Both servers leave. The inbox ends after the last message.
//!     drop(counting);
//!     drop(keeping.outbox);
//!     for envelope in &keeping.inbox {
//!         apply(&mut disk, &envelope);
//!     }
//!     server_1.finish()?;
//!     server_2.finish()?;
//!     Ok(disk.count)
//! }
//!
//! let wrong = (1..100).find(|seed| play(*seed, apply).is_ok_and(|count| count != 10));
//! assert!(wrong.is_some());
//!
//! /// Corrects the bug.
//! fn apply_once(disk: &mut Disk, envelope: &Envelope) {
//!     let is_new = disk.handled.insert(envelope.msg.clone());
//!     if is_new {
//!         disk.count += 1;
//!     }
//! }
//! assert_eq!(play(wrong.unwrap(), apply_once)?, 10);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The test finds a wrong count within a second. If the server is killed before its acknowledgement
//! arrives, the message is resent to the new process, as guarantee 3 in [`docs/sending.md`] says.
//! `apply` then counts it twice. `apply_once` stores each id with the count, and skips repeats.
//!
//! [`docs/sending.md`]: https://docs.rs/crate/raft-cluster/latest/source/docs/sending.md
//!
//! # Reproducing a failure
//!
//! [`Network::new`] prints its seed to stderr, and `cargo test` shows it if the test fails. The
//! seed decides which frames between two servers are lost, and how long each of them takes. Use the
//! same seed for the random choices of your test, as above. Then an environment variable can select
//! a single seed:
//!
//! ```
//! # let play = |seed: u64| seed;
//! let seeds = match std::env::var("SEED") {
//!     Ok(seed) => vec![seed.parse()?],
//!     Err(_) => (1..100).collect(),
//! };
//! for seed in seeds {
//!     play(seed);
//! }
//! # Ok::<(), std::num::ParseIntError>(())
//! ```
//!
//! The operating system schedules the threads, so two runs with the same seed are similar but not
//! identical. A failure that depends on the order of two threads may need several runs to appear
//! again.
//!
//! # Faults
//!
//! The library sends messages in *frames*. A frame contains several messages, a part of a large
//! message, or only an acknowledgement.
//!
//! | | frames | connections |
//! |---|---|---|
//! | [`cut`](Network::cut) | are lost | stay open, but new ones get no answer |
//! | [`reset`](Network::reset) | in flight may be lost | break, and open again at once |
//! | [`delay`](Network::delay) | arrive later, in order | stay open |
//! | [`lose`](Network::lose) | are lost at random | stay open |
//! | [`Server::abort`](crate::Server::abort) | to it are lost | close, and fail until it restarts |
//!
//! The library resends lost frames, so the application loses no message.
//! [`heal`](Network::heal) ends all faults. The library may then need up to one
//! [heartbeat](crate::Builder::heartbeat) to notice which frames were lost.
//!
//! # Limits
//!
//! - Nothing is encrypted. A server's key is checked against the configuration when the server
//!   starts, and then ignored.
//! - Host names are not resolved. A server is found by its url exactly as it appears in the
//!   configuration.
//! - The bandwidth is unlimited: a large message takes no longer than a small one.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use crate::config::Config;
use crate::id::Pid;
use crate::server::{Builder, Mailbox, Server, StartError};
use crate::time::Time;
use crate::transport::memory::driver::NetworkDriver;
use crate::transport::memory::network::{self, LineFaults, NetworkRoute};

/// A simulated network for tests. See the [module documentation](self).
///
/// Clones refer to the same network, which exists until all clones and all its servers are dropped.
/// Several clusters can share a network, as long as their urls differ. A fault between two pids
/// affects all clusters that use these pids.
#[derive(Clone)]
pub struct Network {
    seed: u64,
    driver: NetworkDriver,
}

impl Network {
    /// Creates a network without faults, and prints the seed to stderr. Once the test turns on loss
    /// or delay, the seed decides which frames are lost, and how long each is delayed.
    #[expect(clippy::print_stderr, reason = "a failed test should show its seed")]
    pub fn new(seed: u64) -> Self {
        eprintln!("a network with seed {seed}");
        Self { seed, driver: NetworkDriver::start(seed) }
    }

    /// Returns the seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Starts server `pid` on this network with the default options. To set options, use
    /// [`Builder::network`](crate::Builder::network).
    ///
    /// # Errors
    ///
    /// See [`StartError`]. Two servers of a network cannot listen at the same url.
    ///
    /// ```
    /// use raft_cluster::testing::Network;
    /// use raft_cluster::{Config, Envelope, Pid};
    ///
    /// let network = Network::new(4711);
    /// let config = Config::local(2);
    /// let (one, _server_1) = network.start(&config, Pid::new(1))?;
    /// let (two, _server_2) = network.start(&config, Pid::new(2))?;
    /// one.outbox.send(Envelope::broadcast("hello there"))?;
    /// assert_eq!(two.inbox.recv()?.msg, "hello there");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start(&self, config: &Config, pid: Pid) -> Result<(Mailbox, Server), StartError> {
        Server::builder(config, pid).network(self).start()
    }

    /// Cuts the link between two servers in both directions, until it is [healed](Self::heal).
    pub fn cut(&self, a: Pid, b: Pid) {
        self.change(&both_ways(a, b), |faults| faults.cut_until = Time::NEVER);
    }

    /// Cuts the link from one server to another, but not the way back.
    pub fn cut_one_way(&self, from: Pid, to: Pid) {
        self.change(&[NetworkRoute { from, to }], |faults| faults.cut_until = Time::NEVER);
    }

    /// Breaks the connections between two servers in both directions. About half of the frames in
    /// flight are lost.
    pub fn reset(&self, a: Pid, b: Pid) {
        self.driver.with(|network, _| {
            for route in both_ways(a, b) {
                network.reset(route, 0.5);
            }
        });
    }

    /// Delays each frame between two servers by a random time in this range, in both directions.
    /// Frames stay in order.
    pub fn delay(&self, a: Pid, b: Pid, range: Range<Duration>) {
        self.change(&both_ways(a, b), move |faults| faults.delay = range.clone());
    }

    /// Drops frames between two servers at random, in both directions. `share` is the fraction that
    /// is lost, from 0.0 to 1.0.
    pub fn lose(&self, a: Pid, b: Pid, share: f64) {
        self.change(&both_ways(a, b), move |faults| faults.loss = share);
    }

    /// Ends all faults. The servers connect again within about a second. Delayed frames that would
    /// take another 20 ms or more to arrive are dropped, so that no old frame turns up long after
    /// the faults have ended.
    pub fn heal(&self) {
        self.driver.with(network::SimulatedNetwork::heal);
    }

    fn change(&self, routes: &[NetworkRoute], change: impl Fn(&mut LineFaults)) {
        self.driver.with(|network, _| {
            for route in routes {
                change(&mut network.line(*route).faults);
            }
        });
    }
}

impl Builder {
    /// Starts the server on a simulated network, without sockets and ports. A test can cause faults
    /// on this network. Requires the feature `testing`, whose [module](crate::testing) shows an
    /// example.
    pub fn network(mut self, network: &Network) -> Self {
        self.network = Some(network.driver.clone());
        self
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("seed", &self.seed).finish_non_exhaustive()
    }
}

fn both_ways(a: Pid, b: Pid) -> [NetworkRoute; 2] {
    [NetworkRoute { from: a, to: b }, NetworkRoute { from: b, to: a }]
}
