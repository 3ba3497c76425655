//! Code shared by the two transports for real networks: the libzmq transport and the TLS transport.

mod attempt;
pub(super) mod bind;
mod connection;
mod deadline;
mod evidence;
mod held;
mod launcher;
mod outlet;
mod path_lock;
pub(super) mod stream;
pub(super) mod tcp_options;
mod waker;

pub(super) use attempt::{Attempt, resolve};
pub(super) use connection::{Candidate, Connection, OpenError, Opener};
pub(super) use deadline::DeadlineReader;
pub(super) use held::{Counted, Held};
pub(super) use launcher::Launcher;
pub(super) use outlet::NetOutlet;
pub(super) use path_lock::PathLock;
