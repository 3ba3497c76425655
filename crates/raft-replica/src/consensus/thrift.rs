//! Chooses the followers that the leader serves first.
//!
//! A commit or a read needs only a quorum, so the leader sends its requests to the quorum that
//! responded first the last time ("thrifty" in Moraru et al., EPaxos, 2013). If that takes
//! unusually long, it sends them to all followers ("hedged requests" in Dean and Barroso, The Tail
//! at Scale, 2013). This only delays messages, which is always safe.

use std::time::Duration;

use crate::id::MemberId;

/// The longest that the leader delays any message to a follower.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(4);

/// A request is late after this many times the usual latency.
const LATE: u32 = 3;

/// The leader may hedge about one in this many requests, which is too few to affect the 99th
/// percentile.
const HEDGE_COST: u32 = 200;
const MAX_DEBT: u32 = 4 * HEDGE_COST;

/// Times one request at a time. Requests carry increasing numbers: indexes or rounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Thrift<N> {
    /// The followers to serve first, or `None` for all.
    quorum: Option<Vec<MemberId>>,
    request: Option<TimedRequest<N>>,
    /// The moving average of the latency.
    latency: Duration,
    /// The cost of the recent late requests that is not paid yet.
    debt: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TimedRequest<N> {
    number: N,
    age: Duration,
}

impl<N: Copy + Ord> Thrift<N> {
    pub(super) fn includes(&self, id: MemberId) -> bool {
        self.quorum.as_ref().is_none_or(|quorum| quorum.contains(&id))
    }

    pub(super) fn handle_request(&mut self, number: N) {
        self.request.get_or_insert(TimedRequest { number, age: Duration::ZERO });
    }

    /// Notes that these followers completed a quorum for all requests up to a number.
    pub(super) fn handle_quorum(&mut self, number: N, quorum: impl Iterator<Item = MemberId>) {
        let Some(TimedRequest { number: timed, age }) = self.request else { return };
        if number < timed {
            return;
        }
        self.request = None;
        self.debt = self.debt.saturating_sub(1);
        let is_reliable = age < self.timeout() && self.debt < MAX_DEBT;
        self.quorum = if is_reliable { Some(quorum.collect()) } else { None };
        self.latency = (self.latency * 7 + age.min(MAX_DELAY)) / 8;
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some(request) = &mut self.request {
            request.age += elapsed;
        }
        if self.poll_timeout() == Some(Duration::ZERO) {
            self.quorum = None;
            self.debt += HEDGE_COST;
        }
    }

    /// Returns when the other followers get the timed request.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        match self.request {
            Some(request) if self.quorum.is_some() => {
                Some(self.timeout().saturating_sub(request.age))
            }
            _ => None,
        }
    }

    fn timeout(&self) -> Duration {
        (self.latency * LATE).min(MAX_DELAY)
    }
}
