//! The role of a worker process.

use serde::{Deserialize, Serialize};

/// A server of `Replica` gets its setup as its first request.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Replica,
    Service,
}
