//! The code that `raft-replica` and `raft-service-client` share, so that the client depends on
//! neither the replica nor libzmq.
//!
//! Do not use this package directly, because it may change in any version. Both libraries
//! re-export [`RequestId`] and [`InvalidRequestId`], which are part of their API.

mod error_debug;
mod fingerprint;
mod request_id;

pub use error_debug::write_with_causes;
pub use fingerprint::Fingerprint;
pub use request_id::{InvalidRequestId, RequestId};
