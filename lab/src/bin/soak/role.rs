//! What a worker process does.

use serde::{Deserialize, Serialize};

use crate::messages::server::Setup as MessagesSetup;
use crate::replica::server::Setup as ReplicaSetup;

#[derive(Serialize, Deserialize)]
pub enum Role {
    Messages(MessagesSetup),
    Replica(ReplicaSetup),
}
