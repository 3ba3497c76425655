//! Helpers for the tests that run real processes and servers.
//!
//! - A [`Site`] is a temporary directory with the configuration and the data of one cluster.
//! - A [`Process`] is a child process whose output a test reads line by line.
//! - A [`Server`] is one process of `raft-kv` or of a service, for a test of that process.
//! - A [`Cluster`] starts and stops all servers of a service, for a test, a soak or a benchmark
//!   that injects faults.
//! - A [`BlockedOutput`] and a `ThreadLimit` put a process under pressure.
//! - [`http`] is a client for services that can also misbehave.
//! - [`seeds`] selects and runs the seeds of the simulations.
//! - [`wait_until`] and [`poll`] wait for a condition. Every wait in this crate ends at [`BOUND`].
//!
//! Most functions panic instead of returning an error, because that fails the test. Dropping a
//! value removes its processes and files.
//!
//! ```no_run
//! use harness::http::{command, query};
//! use harness::{Site, example};
//! use serde_json::json;
//!
//! let site = Site::with_clients(3);
//! let [mut one, two, _three] = site.start_service(example("bookings"), [1, 2, 3], &[]);
//! command(&json!({"Restock": {"item": "seat", "count": 2}})).send(&two.url).ok();
//!
//! one.restart();
//! one.await_ready();
//! let stock = query(&json!({"Stock": {"item": "seat"}})).send(&one.url);
//! assert_eq!(stock.ok(), json!({"Stock": 2}));
//! ```

mod address;
mod blocked;
mod cluster;
pub mod http;
mod open_files;
mod process;
mod programs;
pub mod seeds;
mod server;
mod site;
#[cfg(target_os = "linux")]
mod thread_limit;
mod wait;

pub use rustix::process::Signal;

pub use self::address::{free_address, loopback_host};
pub use self::blocked::BlockedOutput;
pub use self::cluster::Cluster;
pub use self::open_files::raise_open_file_limit;
pub use self::process::{Finished, Lines, Process, status_field};
pub use self::programs::{command, example, in_shell, wrap};
pub use self::server::Server;
pub use self::site::{Site, configuration};
#[cfg(target_os = "linux")]
pub use self::thread_limit::ThreadLimit;
pub use self::wait::{BOUND, poll, try_poll, wait_until, within_bound};
