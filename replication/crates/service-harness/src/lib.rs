//! Helpers for the tests that run real services, on top of the package [`harness`].
//!
//! - [`ServiceSite`] configures and starts such servers in a [`Site`](harness::Site).
//! - A [`Server`] is one process of `raft-kv` or of a service, for a test of that process.
//! - A [`Cluster`] starts and stops all servers of a service, for a test, a soak or a benchmark
//!   that injects faults.
//! - [`http`] is a client for services that can also misbehave.
//!
//! ```no_run
//! use harness::{Site, example};
//! use serde_json::json;
//! use service_harness::ServiceSite;
//! use service_harness::http::{command, query};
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

mod cluster;
pub mod http;
mod server;
mod site;

pub use self::cluster::Cluster;
pub use self::server::Server;
pub use self::site::ServiceSite;
