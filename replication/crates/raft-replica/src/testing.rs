//! Tests a state machine without threads, sockets and disks.
//!
//! - A [`Simulation`] applies random commands to several copies of a state machine, and finds the
//!   mistakes that make them differ. Every state machine should have this test.
//! - A [`Cluster`] runs whole servers in virtual time, for scenarios that you write step by step.
//!
//! Enable the feature `testing` in your `[dev-dependencies]`.

#![allow(clippy::panic, clippy::expect_used, reason = "a test that goes wrong must panic")]
#![cfg_attr(not(test), allow(dead_code, reason = "the tests of this library use more of it"))]

mod agenda;
pub(crate) mod cluster;
mod network;
pub(crate) mod process;
pub(crate) mod server;
pub(crate) mod simulation;

pub use cluster::{Cluster, Ticket};
/// The random generator of a [`Simulation`], from the crate `fastrand`.
pub use fastrand::Rng;
pub use simulation::{Failure, Simulation};
