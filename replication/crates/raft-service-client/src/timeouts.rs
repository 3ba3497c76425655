//! Learns how long an attempt should wait for its response.
//!
//! With a short timeout, the client quickly moves on from a frozen server. But it also retries
//! requests that are merely slow, and each retry adds to the load that made them slow. TCP's
//! retransmission timer (RFC 6298) faces the same trade-off. This module adopts TCP's minimum
//! timeout of 1 s, and Karn's algorithm, which keeps a raised timeout until a request succeeds
//! without timing out. It deviates from TCP in two points:
//!
//! - The estimate is the slowest recent response, not a smoothed mean and variance. A client may
//!   receive thousands of responses per second, so a moving average would forget a slow one within
//!   milliseconds.
//! - After an attempt times out, the timeout does not merely double. It rises to at least 6 s, the
//!   time within which a working server responds. A call therefore rarely gives up on a working
//!   server twice.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::transport::{Attempt, Reply, Request, Timeouts, Timing};

const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(16);

/// The time within which a working server is expected to respond. A server responds within 5 s of
/// receiving a request, even if the response is only a 503.
///
/// The exception is a command that was proposed behind unusually slow commands. The client handles
/// that case by doubling its timeout each time an attempt times out again.
const WORKING_SERVER_TIMEOUT: Duration = Duration::from_secs(6);

/// The connect timeout grows with the response timeout, because slow responses suggest a slow link,
/// on which connecting takes longer too. This constant caps that growth. The connect timeout goes
/// higher only after attempts to connect have actually timed out.
const MAX_INFERRED_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The length of a measurement window. A slow response keeps the timeout raised for at least this
/// long.
const WINDOW: Duration = Duration::from_secs(30);

/// The slowest upload that the timeouts allow for.
const MIN_BYTES_PER_SECOND: usize = 16 << 10;

/// The response times, as observed by all calls of a client.
#[derive(Default)]
pub(crate) struct ResponseTimes {
    estimates: BTreeMap<Class, Estimate>,
}

/// The timeouts of one call.
pub(crate) struct CallTimer {
    class: Class,
    /// How long the request body takes to upload at `MIN_BYTES_PER_SECOND`. The response timeout
    /// has to allow for this time, because a body that was written to the socket may still sit in
    /// network buffers, where the client cannot see its progress.
    upload: Duration,
    /// The raised response timeout for the remaining attempts of this call. It is zero until an
    /// attempt times out.
    backed_off: Duration,
    connect: Duration,
    has_connect_timed_out: bool,
}

/// A group of requests with comparable response times. Each class has its own estimate, because
/// fast queries, for example, say nothing about how long a large command will take.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    kind: Kind,
    /// Groups the bodies by size, in powers of two: 0 means 16 to 32 KiB, 1 means 32 to 64 KiB, and
    /// so on. It is `None` for all bodies below 16 KiB.
    size: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    NewId,
    Command,
    Query,
}

/// Tracks the slowest response time of one class of requests, in the current window and in the
/// previous window.
///
/// A new window starts only when a response arrives, so a client keeps its estimate while it is
/// idle.
struct Estimate {
    window_start: Duration,
    slowest: Duration,
    slowest_before: Duration,
    /// The raised timeout that was chosen when an attempt last timed out. Later calls use it too.
    /// It is reset to zero when a call succeeds without any of its attempts timing out.
    backed_off: Duration,
}

impl CallTimer {
    pub(crate) fn new(request: &Request<'_>) -> Self {
        let kind = match request {
            Request::NewId => Kind::NewId,
            Request::Command { .. } => Kind::Command,
            Request::Query { .. } | Request::LongPoll { .. } => Kind::Query,
        };
        let upload = upload_time(request);
        Self {
            class: Class { kind, size: upload.as_secs().checked_ilog2() },
            upload,
            backed_off: Duration::ZERO,
            connect: MIN_TIMEOUT,
            has_connect_timed_out: false,
        }
    }

    /// Returns the timeouts for the next attempt.
    pub(crate) fn timeouts(
        &self,
        times: &mut ResponseTimes,
        now: Duration,
        time_left: Duration,
    ) -> Timeouts {
        let learned = self.estimate(times, now).timeout();
        let response = learned.max(self.backed_off).min(MAX_TIMEOUT + self.upload);
        let connect = response.min(MAX_INFERRED_CONNECT_TIMEOUT).max(self.connect);
        Timeouts { connect, response, total: time_left }
    }

    /// Updates the estimates with the outcome of an attempt. `timeouts` are the timeouts that the
    /// attempt used.
    pub(crate) fn record(
        &mut self,
        times: &mut ResponseTimes,
        now: Duration,
        timeouts: Timeouts,
        attempt: &Attempt,
    ) {
        let estimate = self.estimate(times, now);
        match attempt.timing {
            Timing::Responded(response_time) => {
                estimate.add_sample(response_time, now);
                // Reset the raised timeout only if this call succeeded without ever timing out
                // (Karn's algorithm). A retry may be fast only because the attempt that timed out
                // has already done the work, and a quick refusal does not show how long the work
                // takes either. Adding such a short sample above is harmless, because the estimate
                // is a maximum.
                if self.backed_off.is_zero() && matches!(attempt.reply, Reply::Success(_)) {
                    estimate.backed_off = Duration::ZERO;
                }
            }
            Timing::TimedOut => {
                self.backed_off = (timeouts.response * 2).max(WORKING_SERVER_TIMEOUT + self.upload);
                estimate.backed_off = self.backed_off;
            }
            Timing::ConnectTimedOut => self.has_connect_timed_out = true,
            Timing::Failed => {}
        }
    }

    /// Ends a round, in which the call has tried each address once. Doubles the connect timeout for
    /// the next round if an attempt to connect has timed out in this round.
    ///
    /// A failure to connect does not raise the timeout within a round. A host name may resolve to
    /// many addresses that drop all packets, and the call should get past them quickly.
    pub(crate) fn finish_round(&mut self) {
        if self.has_connect_timed_out {
            self.connect = MAX_CONNECT_TIMEOUT.min(self.connect * 2);
            self.has_connect_timed_out = false;
        }
    }

    fn estimate<'a>(&self, times: &'a mut ResponseTimes, now: Duration) -> &'a mut Estimate {
        // A new estimate assumes that the upload runs at the minimum rate. Requests with large
        // bodies therefore start with a generous timeout, which shrinks once their responses show
        // that the link is fast.
        times.estimates.entry(self.class).or_insert(Estimate {
            window_start: now,
            slowest: self.upload,
            slowest_before: Duration::ZERO,
            backed_off: Duration::ZERO,
        })
    }
}

impl Estimate {
    fn timeout(&self) -> Duration {
        let slowest = self.slowest.max(self.slowest_before);
        (slowest * 2).max(self.backed_off).max(MIN_TIMEOUT)
    }

    fn add_sample(&mut self, response_time: Duration, now: Duration) {
        if now >= self.window_start + WINDOW {
            self.window_start = now;
            self.slowest_before = self.slowest;
            self.slowest = Duration::ZERO;
        }
        self.slowest = self.slowest.max(response_time);
    }
}

/// Returns the timeouts for a long poll that the server holds for `wait`.
///
/// These timeouts are not learned, because the response time of a long poll depends on when the
/// answer changes, and not on the speed of the server. `transfer` is the additional time that is
/// allowed for downloading a large answer.
pub(crate) fn for_long_poll(request: &Request<'_>, wait: Duration, transfer: Duration) -> Timeouts {
    let response = upload_time(request) + wait + WORKING_SERVER_TIMEOUT;
    let total = response.saturating_add(transfer);
    Timeouts { connect: MAX_INFERRED_CONNECT_TIMEOUT, response, total }
}

/// Returns how long the request body takes to upload at `MIN_BYTES_PER_SECOND`, rounded down to
/// whole seconds.
fn upload_time(request: &Request<'_>) -> Duration {
    Duration::from_secs((request.body().len() / MIN_BYTES_PER_SECOND) as u64)
}
