//! Keeps the state of a service on several servers. Implement one trait, and any minority of the
//! servers may fail.
//!
//! The API is blocking: it uses threads, and no async runtime is needed. The servers agree by the
//! Raft protocol, and send their messages with [`raft_cluster`].
//!
//! # Example
//!
//! A [`StateMachine`] is an ordinary struct. Each server has a copy, and applies the same commands in
//! the same order:
//!
//! ```
//! use raft_replica::{Bytes, Config, Entry, Pid, Replica, Snapshot, StateMachine};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     fn apply(&mut self, entry: &Entry) -> Bytes {
//!         self.0 += u64::from(entry.command[0]);
//!         self.0.to_string().into()
//!     }
//!
//!     fn snapshot(&self) -> Snapshot {
//!         let count = self.0;
//!         Snapshot::new(move |file| file.write_all(&count.to_le_bytes()))
//!     }
//!
//!     fn restore(&mut self, file: &mut dyn std::io::Read) -> std::io::Result<()> {
//!         let mut count = [0; 8];
//!         file.read_exact(&mut count)?;
//!         self.0 = u64::from_le_bytes(count);
//!         Ok(())
//!     }
//! }
//!
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("data");
//! # let url = format!("ipc://{}", temporary.path().join("socket").display());
//! # let text = format!(r#"{{"object": {{"total": 1, "Servers": [{{"mypid": 1, "url": "{url}"}}]}}}}"#);
//! let config: Config = text.parse()?;                          // or Config::load("config.json")
//! let replica = Replica::start(&config, Pid::new(1), directory, Counter::default())?;
//! let response = replica.propose(vec![1])?;                    // on any server
//! assert_eq!(response, "1");
//! let count = replica.read(|counter| counter.0)?;              // on any server
//! assert_eq!(count, 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The configuration lists the servers. It is the same file that [`raft_cluster`] reads: see
//! [`Config`].
//!
//! # Guarantees
//!
//! 1. **Durability.** When [`propose`](Replica::propose) returns a response, a majority of the servers
//!    has the command on disk. It is not lost as long as a majority of the disks survives, even if all
//!    servers lose power at once.
//! 2. **Exactly once.** A command is applied once, whatever happens to leaders and connections. If the
//!    process that proposed it dies, the command is applied once or not at all.
//! 3. **Linearizability.** Commands and [reads](Replica::read) see everything that was answered before
//!    they began, on all servers.
//! 4. **Availability.** The cluster works as long as a majority of the servers runs and is connected. A
//!    killed leader is replaced within a second, a silent one within two.
//! 5. **Bounded resources.** [Snapshots](StateMachine::snapshot) replace the log. If commands arrive
//!    faster than the cluster can handle them, `propose` fails with [`Busy`](ProposeError::Busy).
//!
//! Clocks never decide what is committed. They only give the entries their [time](Entry::time).
//!
//! # Clients of your service
//!
//! *Exactly once* holds for the process that proposes a command. If a client of your service gets no answer
//! and asks another server, that server proposes a second command. Give such requests an id, and let `apply`
//! remember the last id of each client.
//!
//! A command that is late is still applied. If it must not be, give it a deadline, and compare that with
//! [`Entry::time`]. A lock service can return [`Entry::index`] as the token that fences off former holders.
//!
//! # State machines
//!
//! [`apply`](StateMachine::apply) must be deterministic, or the copies drift apart. Use
//! [`Entry::time`] instead of the clock, and [`Entry::seed`] for random numbers. The module
//! `raft_replica::testing`, which the feature `testing` adds, finds such mistakes: it runs the state
//! machine on simulated servers that fail at random. In production, the servers compare what they respond,
//! and [`Status::diverged`] names a server that differs.
//!
//! A state machine must not call its own replica. That would wait forever, so it panics.
//!
//! # The data directory
//!
//! Each server keeps its log and its snapshots in a directory. If that is empty or damaged at the start, the
//! server rejoins as a new member, and gets the state from the leader. The other voters must be a majority until
//! it has caught up.
//!
//! **Never copy a data directory, and never restore one**, not even by a snapshot of a virtual machine. The
//! cluster cannot always recognize an old directory, and could lose answered commands. Delete it instead.
//!
//! The disk needs room for four times the size of a snapshot, and 300 MB. The log is also in memory. It usually
//! takes up to 80 MB or a quarter of a snapshot. While a follower catches up, it can grow by one more snapshot.
//!
//! # The first start
//!
//! A new cluster begins once all servers in the configuration run. Until then, `propose` waits. After
//! that, a majority is enough. Add servers with [`Replica::reconfigure`], and start them with
//! [`Builder::join_only`].
//!
//! # Monitoring
//!
//! [`Replica::status`] returns who leads and how far each server is. If nothing moves, it says why.
//! [`Replica::events`] reports changes of the leader. The module `raft_replica::prometheus`, which the feature
//! `prometheus` adds, serves metrics over HTTP.
//!
//! A server stops by itself if its disk or its state machine fails, or if the cluster evicts it. The channel of
//! events then ends. Let the process exit, and let a supervisor restart it.
//!
//! # Platforms
//!
//! The library supports Linux and macOS.

#![cfg_attr(docsrs, feature(doc_cfg))]
#![warn(
    // A panic in a thread of the library would end the server. Return an error instead.
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    // The terminal belongs to the application.
    clippy::print_stdout,
    clippy::print_stderr,
    // Conversions that can lose data must be explicit.
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss
)]
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::print_stdout,
        clippy::print_stderr,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss
    )
)]

mod consensus;
mod encoding;
mod engine;
mod entry;
mod event;
mod id;
mod machine;
mod membership;
#[cfg(feature = "prometheus")]
pub mod prometheus;
mod replica;
mod runtime;
mod status;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;

pub use bytes::Bytes;
pub use event::Event;
pub use machine::{Entry, Snapshot, StateMachine};
pub use raft_cluster::{Config, Pid, SecretKey};
pub use replica::{
    Builder, Pending, ProposeError, ReadError, ReconfigureError, Replica, Report, Salvaged,
    StartError, TransferError, salvage,
};
pub use status::{MemberStatus, PeerStatus, Problem, Role, Status, Waiting};

/// Tests the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
