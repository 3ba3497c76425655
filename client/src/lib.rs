//! Calls a service that is built with `raft-service`: typed, blocking, and exactly once through any failover.
//!
//! The client speaks HTTP or HTTPS, with MessagePack. It needs neither libzmq nor an async runtime.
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
//! let client = raft_client::Client::<Command, Response, Query, Answer>::new(urls)?;
//!
//! let response = client.propose(&Command::Book { seat: 7 })?;
//! let free_seats = client.query(&Query::FreeSeats)?;
//! for answer in client.watch(&Query::FreeSeats) {
//!     println!("free seats: {:?}", answer?);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A [`Builder`] takes a token, root certificates and a timeout.
//!
//! # Exactly once
//!
//! A lost response looks the same as a lost request, so the client gives each command a [`RequestId`], and repeats it
//! under this id. The service applies an id at most once, and answers each repetition with the first response.
//!
//! | result of [`Client::propose`] | the command is applied |
//! |---|---|
//! | `Ok` | exactly once |
//! | [`ProposeError::NotApplied`] | never |
//! | [`ProposeError::Unknown`] | at most once, and perhaps only later |
//!
//! An attempt is *ambiguous* unless the command was never sent, or the service says that the attempt had no effect.
//! After one ambiguous attempt, every failure is `Unknown`: the refusal of a second attempt says nothing about the first.
//! [`Client::propose_once`] continues from there:
//!
//! ```no_run
//! use raft_client::{Error, ProposeError};
//!
//! # let client = raft_client::Client::<u64, u64, (), u64>::new(["http://10.0.0.1:8080"])?;
//! # let command = 1;
//! let mut result = client.propose(&command);
//! while let Err(ProposeError::Unknown { id, source: Error::TimedOut { .. } }) = result {
//!     eprintln!("still waiting for the command {id}");
//!     result = client.propose_once(id, &command);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! To survive a crash of your own process, get an id from [`Client::new_id`]. Store it with the command, and then call
//! `propose_once`. Call it again after the restart.
//!
//! # Failover
//!
//! Every server answers every request, but the leader saves a round trip. A call therefore begins at the leader, if its
//! `public_url` is one of the client's urls. Otherwise it begins at the server that answered last.
//!
//! After a failure, the call goes to the next server at once. When all have failed, it pauses for at most 250 ms.
//!
//! The client takes the cluster's time from each response, and uses it for the ids of the next 10 s, so the local clock may
//! be wrong. Without a recent response, it must first ask a server, so keep a client instead of making one for each command.
//!
//! # Timeouts
//!
//! A frozen server looks the same as a slow one, so the client learns how long to wait. An attempt waits for twice the
//! slowest response of the last 30 to 60 s, but for at least 1 s and at most 16 s. Commands and queries are measured
//! separately. If calls normally take milliseconds, for example, a frozen server delays a call by 1 s.
//!
//! After a timeout, attempts wait for at least 6 s, until a call succeeds without one. Since a working server normally
//! responds within 5 s, an unexpectedly slow command is repeated only once, and the following ones are not repeated at all.
//!
//! Bodies of 16 KiB or more are measured separately for each size. They begin with enough time for an upload at
//! 16 KiB/s, and get it again after a timeout. Once a response has begun, the client abandons it only if it stalls
//! for 10 s or more, or when the [timeout of the call](Builder::timeout) expires.
//!
//! # Host names
//!
//! The client treats each address of a name as a server, so one url is enough for a headless Service in Kubernetes.
//! An address that drops all packets delays a call by 1 to 3 s.
//!
//! Addresses are cached. While the client is in use, a background thread looks each name up again every 30 s, or every
//! second while attempts fail. Calls do not wait for that, and keep the known addresses if it fails. The first call
//! after a long pause may therefore reach an address that has passed to another machine, which only `https` detects.
//!
//! If the process cannot start a thread, a call does the lookup itself once all known addresses have failed. Slow name
//! servers can then make it exceed its timeout.
//!
//! # Limits
//!
//! - The service remembers the last 262,144 ids, and the latest 32 MiB of their responses. Once it has forgotten an id, that one and all
//!   older ones get the code `expired`. The command is then not applied again, but its outcome stays unknown.
//! - A proxy between the client and the servers must not retry requests by itself. Otherwise `NotApplied` could describe
//!   only its last attempt. The client itself follows no redirect, and ignores variables such as `HTTP_PROXY`.
//! - A response may have 256 MiB, and may nest 128 levels deep.
//! - With `https`, the local clock must be within the validity of the server's certificate. The key exchange is not
//!   post-quantum.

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
mod http;
mod id;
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
pub use id::{InvalidRequestId, RequestId};
pub use proposal::ProposeError;

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
