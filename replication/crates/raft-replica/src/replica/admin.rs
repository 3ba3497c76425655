//! Operates a running server from another process, as `raftctl` does.
//!
//! This module exists for `raftctl`. It is not part of the API, and may change in any version.
//!
//! Each server listens on the Unix socket `admin.sock` in its data directory. Only the server's
//! user and root can connect to it.
//!
//! ```no_run
//! use raft_replica::admin::Client;
//!
//! let status = Client::new("data/1").cluster_status()?;
//! println!("{:?} more servers may fail", status.failure_tolerance);
//! # Ok::<(), raft_replica::admin::AdminError>(())
//! ```

mod client;
mod handler;
mod list;
mod listener;
mod protocol;
mod socket;

pub use self::client::{AdminError, Client};
pub use self::list::{ListedServer, ServerList};
pub(super) use self::listener::serve;
pub use crate::engine::ReconfigureUntil;
pub use crate::membership::voter_field;
