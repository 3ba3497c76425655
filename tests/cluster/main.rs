//! Whole clusters over real sockets, or over the simulated network of the feature `testing`.
//!
//! These tests show that the parts work together. The simulation (`src/tests/sim.rs`) tests timing, such
//! as retransmission and timeouts, in virtual time, so no test here sleeps or measures a duration.
//! Each waits for an event, with one generous bound.

mod support;

mod advice;
mod drain;
mod ending;
mod examples;
mod exposure;
mod flush;
mod guarantees;
mod hostile;
mod interop;
mod ipv6;
mod job;
mod keys;
mod launching;
mod listen;
mod log;
mod mistakes;
mod network;
mod numbers;
mod options;
mod phases;
mod questions;
mod reconfigure;
mod rules;
mod scrape;
mod services;
mod system_faults;
mod transfer;
mod with_tokio;
