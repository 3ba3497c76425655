//! What a worker process does.

use serde::{Deserialize, Serialize};

use crate::{messages, replica};

#[derive(Serialize, Deserialize)]
pub enum Role {
    Messages(messages::server::Setup),
    Replica(replica::server::Setup),
}
