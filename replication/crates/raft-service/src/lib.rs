//! Turns a replicated state machine into a program with an HTTP API, idempotent retries, watches,
//! TLS, tokens and metrics.
//!
//! Implement [`StateMachine`] for the commands that change your state, and [`Service`] for the
//! queries that read it:
//!
//! ```no_run
//! use raft_service::{Entry, Service, StateMachine};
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
//! impl Service for Counter {
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn query(&self, (): &()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     raft_service::run(Counter::default)
//! }
//! ```
//!
//! `cargo run -- --local 3` starts three servers, and prints `curl` commands that call them.
//!
//! The book is in the folder `replication/docs/` of the repository. Begin with `start/tutorial.md`
//! there, and continue with `writing/service.md`. The authors of clients need only
//! `calling/http.md`.
//!
//! # The parts
//!
//! | your program has | it uses |
//! |---|---|
//! | only business logic | [`Service`] and [`run`] |
//! | workers, routes, allowed origins or options of its own | [`Program`] and [`Worker`] |
//! | its own log, panic hook or subcommands | [`Options`] and [`Server`] |
//! | an axum application and a replica of its own | [`Api`] |
//!
//! Servers without keys need the default feature `zmq`, which compiles libzmq. If your servers use
//! keys, set `default-features = false`, and the build needs no C++ compiler. `--local` generates
//! its own keys.
#![cfg_attr(not(test), warn(
    // A client must not be able to cause a panic. Return an error instead.
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    // Conversions that can lose data must be explicit.
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss
))]

mod api;
mod backend;
mod caller;
mod credentials;
mod digest;
mod error;
mod failure;
mod format;
mod frontend;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
mod listener;
mod local;
mod metrics;
mod min_rate;
#[cfg(feature = "openapi")]
mod openapi;
mod options;
mod pool;
mod program;
mod replay;
mod sample;
mod server;
mod service;
mod stop;
#[cfg(feature = "testing")]
pub mod testing;
mod worker;

pub use api::{Access, Api, Tokens};
pub use axum;
pub use caller::Caller;
pub use clap;
pub use error::Error;
pub use options::Options;
pub use program::{Program, run};
pub use raft_replica::{self, Entry, StateMachine};
#[cfg(feature = "openapi")]
pub use schemars;
pub use server::Server;
pub use service::Service;
pub use worker::Worker;

/// Tests the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Tests the examples in the book's chapters on writing a service.
#[cfg(doctest)]
mod book {
    #[doc = include_str!("../../../docs/writing/state-machine.md")]
    struct StateMachine;

    #[doc = include_str!("../../../docs/writing/service.md")]
    struct Service;

    #[doc = include_str!("../../../docs/writing/time.md")]
    struct Time;

    #[doc = include_str!("../../../docs/writing/testing.md")]
    struct Testing;
}
