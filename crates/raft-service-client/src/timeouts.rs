//! Learns how long an attempt should wait for its response.
//!
//! A short timeout leaves a frozen server quickly, but it repeats slow requests, and each repetition adds to the load
//! that made them slow. TCP's retransmission timer (RFC 6298) faces the same choice. This module takes its minimum of
//! 1 s and Karn's algorithm from there, and deviates in two points:
//!
//! - The estimate is the slowest recent response, not a smoothed mean and variance. A client may receive thousands of
//!   responses per second, so a moving average would forget a slow one within milliseconds.
//! - The first timeout backs off to the time within which a working server responds, instead of merely doubling. A
//!   call therefore rarely abandons a working server twice.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::transport::{Attempt, Reply, Request, Timeouts, Timing};

const MIN_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_TIMEOUT: Duration = Duration::from_secs(16);

/// A working server responds within 5 s of receiving a request, if only with 503. The exception is a proposed command
/// that waits behind unusually slow ones, which the further doubling covers.
const WORKING_SERVER_TIMEOUT: Duration = Duration::from_secs(6);

/// Slow responses suggest a slow link, on which connecting also takes longer, but only up to this time.
const MAX_INFERRED_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// A response time counts for at least this long.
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
    /// The time for the body at the minimum rate. A body that left the process may still wait in the buffers of the
    /// network, where its progress is invisible.
    upload: Duration,
    /// Zero until an attempt of this call times out.
    backed_off: Duration,
    connect: Duration,
    has_connect_timed_out: bool,
}

/// Requests whose response times are comparable. Fast queries say nothing about a large command, for example.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Class {
    kind: Kind,
    /// The binary logarithm of the upload time in seconds. It is `None` for all bodies below 16 KiB.
    size: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    NewId,
    Command,
    Query,
}

/// The slowest response in each of two consecutive windows.
///
/// Only a response starts a new window, so an idle client forgets nothing.
struct Estimate {
    window_start: Duration,
    slowest: Duration,
    slowest_before: Duration,
    /// The timeout after the last expiry, until a call succeeds without one.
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

    /// Learns from an attempt that had these timeouts.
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
                // Karn's problem: a retry may be fast only because the abandoned attempt did the work. Such a sample
                // cannot lower a maximum, but it must not end the back-off. Neither must a quick refusal.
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

    /// Allows more time for connecting in the next round, if this one needed it.
    ///
    /// Within a round the timeout stays short, because a name may resolve to many addresses that drop all packets.
    pub(crate) fn finish_round(&mut self) {
        if self.has_connect_timed_out {
            self.connect = MAX_CONNECT_TIMEOUT.min(self.connect * 2);
            self.has_connect_timed_out = false;
        }
    }

    fn estimate<'a>(&self, times: &'a mut ResponseTimes, now: Duration) -> &'a mut Estimate {
        // Large bodies begin with a generous timeout, until their responses show that the link is fast.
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
/// They are fixed, since its response time depends on when the answer changes. A large answer may then take `transfer`.
pub(crate) fn for_long_poll(request: &Request<'_>, wait: Duration, transfer: Duration) -> Timeouts {
    let response = upload_time(request) + wait + WORKING_SERVER_TIMEOUT;
    let total = response.saturating_add(transfer);
    Timeouts { connect: MAX_INFERRED_CONNECT_TIMEOUT, response, total }
}

/// Returns the whole seconds that the body needs at the minimum rate.
fn upload_time(request: &Request<'_>) -> Duration {
    Duration::from_secs((request.body().len() / MIN_BYTES_PER_SECOND) as u64)
}
