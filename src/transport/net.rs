//! Code shared by the two transports for real networks: the libzmq transport and the TLS transport.

mod attempt;
pub(super) mod bind;
mod connection;
#[cfg(any(target_os = "linux", feature = "tls"))]
#[cfg_attr(not(target_os = "linux"), path = "net/fork/elsewhere.rs")]
mod fork;
mod held;
pub(super) mod keepalive;
mod launcher;
mod outlet;
mod path_lock;

pub(super) use attempt::Attempt;
#[cfg(feature = "tls")]
pub(super) use attempt::endpoints;
pub(super) use connection::{Candidate, Connection, OpenError, Opener};
#[cfg(any(target_os = "linux", feature = "tls"))]
pub(super) use fork::ClosedInChildren;
pub(super) use held::{Counted, Held};
pub(super) use launcher::Launcher;
pub(super) use outlet::NetOutlet;
pub(super) use path_lock::PathLock;
