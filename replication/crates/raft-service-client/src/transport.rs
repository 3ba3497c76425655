//! Separates the client's logic from the network and the clocks, so that tests can simulate both.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use crate::RequestId;
use crate::error::Problem;
use crate::url::Url;

/// Gives the client access to the network and the clocks. `Http` is the real implementation, and
/// the tests have one that runs in virtual time.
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
    /// The index of the url that was looked up, as passed to `start_lookup`.
    pub url: usize,
    pub result: LookupResult,
}

/// The timeouts of one attempt. As long as a transfer keeps making progress, only `total` can end
/// it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// The time allowed for opening a new connection, including the TLS handshake.
    pub connect: Duration,
    /// The time allowed between the end of the upload and the start of the response. It also limits
    /// each pause during the upload.
    pub response: Duration,
    pub total: Duration,
}

/// A reading of both local clocks.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    /// The time since an arbitrary start. It never jumps, but it may stand still while the machine
    /// is suspended.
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
    /// A query that the server holds until the digest of the answer differs from `unless`, or until
    /// `wait` has passed.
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
    /// A timeout other than the connect timeout expired.
    TimedOut,
    /// The attempt failed without a timeout, for example because the connection was refused. Such a
    /// failure says nothing about how long responses take.
    Failed,
}

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    Success(Success),
    /// The service responded with an error.
    Problem(Problem),
    /// The body never left this process, for the given reason.
    NotSent(String),
    /// The body never left this process, because the client refused the server's certificate.
    Untrusted(String),
    /// The request may have arrived, but no response came from the service. A proxy may have
    /// responded instead.
    Lost(String),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Success {
    /// The cluster's time since 1970.
    pub cluster_time: Option<Duration>,
    /// The body of the response. It is empty if a long poll ended without a change of the answer.
    pub body: Vec<u8>,
    /// The digest of an answer.
    pub digest: Option<String>,
    /// The url of the leader.
    pub leader: Option<String>,
}
