//! The code that `raft-replica`, `raft-service` and `raft-service-client` share, so that the client
//! depends on neither the replica nor libzmq.
//!
//! Do not use this package directly, because it may change in any version. The libraries
//! re-export [`RequestId`] and [`InvalidRequestId`], which are part of their API.

mod content_hash;
mod error_debug;
mod fingerprint;
#[cfg(feature = "process")]
pub mod process;
mod request_id;
pub mod text;

pub use content_hash::{AnswerHash, CommandHash};
pub use error_debug::write_with_causes;
pub use fingerprint::Fingerprint;
pub use request_id::{InvalidRequestId, RequestId};
