//! The boundary between the decisions of the client, and the network and the clocks.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use crate::error::Problem;
use crate::id::RequestId;
use crate::url::Url;

/// The network and the clocks. The tests implement it in virtual time.
pub(crate) trait Transport {
    /// Sends the request to one address of the url, at most once.
    fn send(
        &self,
        url: &Url,
        address: SocketAddr,
        request: &Request<'_>,
        timeouts: Timeouts,
    ) -> Attempt;

    /// Looks up the host of a url, and blocks for as long as the name servers need.
    fn look_up(&self, url: &Url) -> LookupResult;

    /// Starts a lookup in the background. Fails if no thread can be started.
    fn start_lookup(&self, index: usize, url: &Url) -> io::Result<()>;

    fn take_finished_lookups(&self) -> Vec<FinishedLookup>;

    /// Blocks until a background lookup finishes, or the timeout expires.
    fn await_lookup(&self, timeout: Duration);

    fn now(&self) -> Now;

    fn sleep(&self, duration: Duration);
}

/// At least one address, or the reason why the lookup failed.
pub(crate) type LookupResult = Result<Vec<SocketAddr>, String>;

pub(crate) struct FinishedLookup {
    /// The index with which the lookup was started.
    pub url: usize,
    pub result: LookupResult,
}

/// The limits of one attempt. Only `total` ends a transfer that makes progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// For a new connection, including its TLS handshake.
    pub connect: Duration,
    /// For each pause in the upload, and from its end until the response begins.
    pub response: Duration,
    pub total: Duration,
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
    /// A query that waits until the digest of its answer changes.
    LongPoll {
        body: &'a [u8],
        unless: &'a str,
        wait: Duration,
    },
}

impl<'a> Request<'a> {
    pub(crate) fn body(&self) -> &'a [u8] {
        match *self {
            Self::NewId => &[],
            Self::Command { body, .. } | Self::Query { body } | Self::LongPoll { body, .. } => body,
        }
    }
}

/// How one attempt ended.
pub(crate) struct Attempt {
    pub reply: Reply,
    pub timing: Timing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Timing {
    /// The response began this long after the start of the attempt.
    Responded(Duration),
    ConnectTimedOut,
    /// Another timeout expired.
    TimedOut,
    /// The attempt failed for a reason that says nothing about time.
    Failed,
}

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Success(Success),
    /// The service responded with an error.
    Problem(Problem),
    /// The body never left this process, for the given reason.
    NotSent(String),
    /// The same, because the client refused the server's certificate.
    Untrusted(String),
    /// The request may have arrived, but no response came from the service. A proxy may have responded instead.
    Lost(String),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Success {
    /// The cluster's time since 1970.
    pub cluster_time: Option<Duration>,
    /// Empty if a long poll ended without a change.
    pub body: Vec<u8>,
    /// The digest of an answer.
    pub digest: Option<String>,
    /// The url of the leader.
    pub leader: Option<String>,
}
