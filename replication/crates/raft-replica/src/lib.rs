//! Replicates the state of a service across several servers with the Raft protocol. You implement
//! one trait, and the service keeps working as long as a majority of its voting servers does.
//!
//! A [`StateMachine`] is an ordinary struct. Each server keeps a copy, and applies the same
//! commands in the same order. The library stores the state with `serde`, and its API is blocking,
//! so you need no async runtime.
//!
//! ```
//! use raft_replica::{Config, Entry, Pid, Replica, StateMachine};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Clone, Default, Serialize, Deserialize)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Command = u64;
//!     type Response = u64;
//!
//!     fn apply(&mut self, add: u64, _: &Entry) -> u64 {
//!         self.0 = self.0.saturating_add(add);
//!         self.0
//!     }
//! }
//!
//! # let temporary = tempfile::tempdir()?;
//! # let directory = temporary.path().join("data");
//! let config = Config::local(1); // a cluster of one, to try it
//! let replica = Replica::start(&config, Pid::new(1), directory, Counter::default())?;
//! assert_eq!(replica.propose(&5)?, 5);
//! assert_eq!(replica.read(|counter| counter.0)?, 5);
//! # Ok::<(), Box<dyn std::error::Error + Send + Sync>>(())
//! ```
//!
//! In a real cluster, each process [loads](Config::load) the same configuration file, but uses its
//! own pid and data directory. [`propose`](Replica::propose) and [`read`](Replica::read) work on
//! every server, and from any number of threads.
//!
//! [`apply`](StateMachine::apply) must be deterministic, must change nothing but the state, and
//! must not panic. **Never copy or restore a data directory.** A server that runs on an old copy
//! has forgotten entries and votes that the others rely on, so the cluster could lose commands that
//! it has already answered. Use a [`backup`] instead.
//!
//! # Where to go next
//!
//! The book is in the folder `replication/docs/` of the repository. `concepts/guarantees.md` there
//! says what you can rely on.
//!
//! | to | use | page of the book |
//! |---|---|---|
//! | model your state | [`StateMachine`], [`Entry`] | `writing/state-machine.md` |
//! | run a server, wait for changes, and retry safely | [`Replica`], [`Builder`], [`RequestId`] | `writing/embedding.md` |
//! | let leases expire | [`StateMachine::deadline`] | `writing/time.md` |
//! | follow every change | [`Feed`] | `writing/feeds.md` |
//! | find mistakes in a state machine | the module and feature `testing` | `writing/testing.md` |
//! | upgrade a running cluster | [`StateMachine::VERSION`] | `writing/changing.md` |
//! | monitor it | [`Status`], and the features `prometheus` and `tracing` | `operating/monitoring.md` |
//!
//! Servers that talk to each other without keys (unauthenticated and unencrypted) need the default
//! feature `zmq`, which compiles libzmq. Servers with keys use TLS instead, and need only the
//! feature `tls`.
//!
//! The library is tested on Linux, is untested on macOS, and does not build on Windows.
#![cfg_attr(not(test), warn(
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
))]

pub mod backup;
mod consensus;
mod encoding;
mod engine;
mod entry;
mod error_debug;
mod event;
mod id;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
mod machine;
mod membership;
#[cfg(feature = "options")]
#[doc(hidden)]
pub mod options;
mod position;
mod program;
#[cfg(feature = "prometheus")]
pub mod prometheus;
mod replica;
mod runtime;
mod secret;
mod status;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;
mod timestamp;

pub use backup::{BackupError, BackupInfo};
pub use bytes::Bytes;
pub use crossbeam_channel::{self, Receiver};
pub use event::Event;
#[doc(hidden)]
pub use machine::codec::strict;
pub use machine::{
    CursorGone, Entry, EventId, Feed, InvalidEventId, Snapshot, State, StateMachine,
};
pub use membership::VoterFieldError;
pub use position::LogPosition;
pub use raft_cluster::{
    self, BusyPoll, Config, ConfigError, KeyFileError, Pid, PublicKey, SecretKey, ServerEntry,
};
#[doc(inline)]
pub use raft_shared::{InvalidRequestId, RequestId};
#[doc(hidden)]
pub use replica::admin;
pub use replica::{
    Builder, ExitReport, Pending, PendingRead, ProposeError, ReadError, Replica, StartError,
    TransferError,
};
pub use runtime::{SnapshotError, large_stack_thread};
pub use status::{
    Capability, CheckError, ClusterStatus, Condition, ConditionKind, MemberStatus, PeerStatus,
    Plan, ReconfigureError, Role, ServerReport, ServerStatus, Severity, Status, Step,
};

/// Tests the example in `replication/README.md`.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct FrontPage;

/// Tests the example in the chapter on embedding a replica.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/writing/embedding.md")]
struct Embedding;

/// Tests the example in the chapter on changing a service.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/writing/changing.md")]
struct Changing;
