//! Tests of the protocol in a virtual cluster.

mod audit;
mod cluster;
mod disk;
mod elections;
mod exploration;
mod membership;
mod model;
mod notation;
mod probes;
mod reads;
mod replication;
mod rollback;
mod steps;
mod timing;
mod transcripts;
mod validation;
mod violations;

use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
