//! The role of a worker process.

use serde::{Deserialize, Serialize};

/// The servers of `Messages` and `Replica` get their setup as their first request.
#[derive(Serialize, Deserialize)]
pub enum Role {
    Messages,
    Replica,
    Service,
}
