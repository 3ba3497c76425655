//! The types that clients send and receive. These comments also appear in the OpenAPI document.

use raft_service::raft_replica::EventId;
use raft_service::schemars::{self, JsonSchema};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum Command {
    /// Adds a job, which is ready after the delay.
    Enqueue { team: String, task: String, delay_seconds: u32 },
    /// Takes the oldest job that is ready. It is ready again if the lease ends before `Finish`.
    Claim { team: String, worker: String, lease_seconds: u32 },
    /// Completes a job with the `lease` of its claim.
    Finish { team: String, job: String, lease: String, result: String },
    /// The webhook accepted this notification. The servers send this, and the operator may send it
    /// to skip one.
    #[schemars(skip)]
    Notified { through: EventId },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Receipt {
    Enqueued { job: String },
    Claimed { job: String, task: String, lease: String },
    Accepted,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Refusal {
    /// The team has too many jobs, or too many of its notifications wait for the webhook.
    Full,
    /// No job is ready. Watch `HasWork`, and then try again.
    NoWork,
    /// The lease expired, and another worker may hold the job.
    LeaseLost,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub enum Query {
    /// The team's unfinished jobs and its latest finished ones, oldest first.
    Jobs { team: String },
    /// Whether a job is ready. Idle workers watch this.
    HasWork { team: String },
    /// The next changes of all teams. Without a cursor, this begins before the first change.
    Audit { after: Option<EventId> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Answer {
    Jobs(Vec<Job>),
    HasWork(bool),
    Audit(Vec<AuditRecord>),
    /// The reader missed changes, or a restore undid some that it already read.
    Gone {
        /// The cursor before the oldest change that is still kept.
        floor: EventId,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    pub id: String,
    pub task: String,
    pub status: Status,
}

/// Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "is", rename_all = "lowercase")]
pub enum Status {
    Delayed { until: u64 },
    Ready,
    Claimed { worker: String, lease: String, until: u64 },
    Done { worker: String, result: String },
}

/// The status of a job changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    pub team: String,
    pub job: Job,
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRecord {
    /// The `after` of the next query.
    pub cursor: EventId,
    pub change: Change,
}
