//! Real servers with real sockets: the parts work together.
//!
//! Some tests run the examples. `cargo test -p raft-service` builds them, but `--test service`
//! alone does not.

mod access;
mod book;
mod callers;
mod changes;
#[cfg(target_os = "linux")]
mod clocks;
mod commands;
#[cfg(target_os = "linux")]
mod connections;
mod extensions;
#[cfg(target_os = "linux")]
mod full_scale;
mod hostile;
mod process;
mod program;
mod proxies;
#[cfg(target_os = "linux")]
mod recipes;
mod reload;
mod restarts;
mod tally;
mod watches;

// These examples end with their tests. They run here, which saves building a test program for each.
#[expect(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/bookings.rs"]
mod bookings_example;
#[expect(dead_code, reason = "the tests do not call `main`")]
#[path = "../../examples/jobs/main.rs"]
mod jobs_example;
#[expect(dead_code, reason = "the tests do not call `main`")]
#[path = "../programs/tutorial/main.rs"]
mod tutorial_program;
