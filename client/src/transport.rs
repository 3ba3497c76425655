//! The boundary between the decisions of the client, and the network and the clocks.

use std::time::{Duration, SystemTime};

use crate::error::Problem;
use crate::id::RequestId;

/// The network and the clocks. The tests implement it in virtual time.
pub(crate) trait Transport {
    /// Sends the request at most once, and returns within the timeout.
    fn send(&self, url: &str, request: &Request<'_>, timeout: Duration) -> Reply;

    fn now(&self) -> Now;

    fn sleep(&self, duration: Duration);
}

/// A reading of both local clocks.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    /// The time since an arbitrary start. It never jumps, but it may stand still while the machine is suspended.
    pub monotonic: Duration,
    /// The time of day. It may be wrong, and it may jump.
    pub wall: SystemTime,
}

/// A request. Bodies are in MessagePack.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request<'a> {
    NewId,
    Command {
        id: RequestId,
        body: &'a [u8],
    },
    Query {
        body: &'a [u8],
    },
    /// A query that waits until its answer has another digest.
    LongPoll {
        body: &'a [u8],
        unless: &'a str,
        wait: Duration,
    },
}

/// How one attempt has ended.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Success(Success),
    /// The service has responded with an error.
    Problem(Problem),
    /// The body has not left this process, for the given reason.
    NotSent(String),
    /// The request may have arrived, but no response of the service has. A proxy may have responded instead.
    Lost(String),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Success {
    /// Empty if a long poll has ended without a change.
    pub body: Vec<u8>,
    /// The digest of an answer.
    pub digest: Option<String>,
    /// The url of the leader.
    pub leader: Option<String>,
}
