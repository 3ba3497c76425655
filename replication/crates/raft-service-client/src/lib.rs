//! Calls a service that is built with `raft-service`, and retries through any failover without
//! applying a command twice.
//!
//! The client speaks HTTP or HTTPS, with MessagePack. It is blocking, and needs neither libzmq nor
//! an async runtime.
//!
//! ```no_run
//! use serde::{Deserialize, Serialize};
//!
//! // These types are those of the service. Usually, both programs import them from one crate.
//! #[derive(Serialize, Deserialize)]
//! enum Command {
//!     Book { seat: u32 },
//! }
//! type Response = Result<(), String>;
//!
//! #[derive(Serialize, Deserialize)]
//! enum Query {
//!     FreeSeats,
//! }
//! type Answer = Vec<u32>;
//!
//! let urls = ["http://10.0.0.1:8080", "http://10.0.0.2:8080", "http://10.0.0.3:8080"];
//! let client = raft_service_client::Client::<Command, Response, Query, Answer>::new(urls)?;
//!
//! let response = client.propose(&Command::Book { seat: 7 })?;
//! let free_seats = client.query(&Query::FreeSeats)?;
//! for answer in client.watch(&Query::FreeSeats) {
//!     println!("free seats: {:?}", answer?);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Builder`] takes a token, root certificates and a timeout. If a command fails, its
//! [`ProposeError`] says whether it may have been applied. `calling/rust.md` in the book shows how
//! to continue from there.
//!
//! # Limits
//!
//! - To detect retries, the service remembers the last 262,144 ids, and the latest 32 MiB of their
//!   responses. Once it has forgotten an id, a command with that id or an older one fails with the
//!   code `expired`. Such a command is not applied again, but the client cannot find out whether an
//!   earlier attempt was applied.
//! - A proxy between the client and the servers must not retry requests by itself. Otherwise the
//!   client could report `NotApplied` for the proxy's last attempt, although an earlier one was
//!   applied. The client itself follows no redirect, and ignores variables such as `HTTP_PROXY`.
//! - A response may be up to 256 MiB long, and may nest 128 levels deep.
//! - With `https`, the local clock must be within the validity of the server's certificate. The key
//!   exchange is not post-quantum.
#![cfg_attr(not(test), warn(
    // A library returns errors, and the terminal belongs to the application.
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
))]

mod addresses;
mod backoff;
mod caller;
mod client;
mod clock;
mod encoding;
mod error;
mod error_debug;
mod http;
mod proposal;
mod routing;
#[cfg(test)]
mod tests;
mod timeouts;
mod transport;
mod url;
mod watcher;

pub use client::{BuildError, Builder, Client, Watch};
pub use error::{Error, Failure, Problem};
pub use proposal::ProposeError;
#[doc(inline)]
pub use raft_shared::{InvalidRequestId, RequestId};

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Compiles the example of the book.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/calling/rust.md")]
struct Book;
