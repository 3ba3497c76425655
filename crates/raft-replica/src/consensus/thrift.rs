//! Chooses the followers that the leader serves first.
//!
//! A commit or a read needs only a quorum, so the leader sends its requests at once only to the followers that
//! completed the previous quorum ("thrifty" in Moraru et al., EPaxos, 2013). The other followers get the entries a
//! little later, in larger batches, which saves messages. If the chosen followers take unusually long, the leader
//! *hedges*: it sends the request to all followers ("hedged requests" in Dean and Barroso, The Tail at Scale, 2013).
//! All of this only delays messages, which is always safe.

use std::time::Duration;

use crate::id::MemberId;

/// The longest that the leader delays any message to a follower.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(4);

/// A request is late after this many times the usual latency.
const LATE: u32 = 3;

/// Limits how often the leader gambles on contacting only a quorum.
///
/// Each time the chosen followers are late and the leader has to *hedge* by contacting the others too, `Thrift::debt`
/// grows by this much. Each completed request reduces the debt by 1. In the long run, about one request in this many
/// may therefore be late, which is too few to affect the 99th percentile of the latency.
const HEDGE_COST: u32 = 200;
/// While `Thrift::debt` is at least this high, the chosen followers have been late too often, and the leader sends
/// every request to all followers.
const MAX_DEBT: u32 = 4 * HEDGE_COST;

/// Picks the followers to serve first, by timing one request at a time. `N` is the increasing number that identifies a
/// request: a log index for writes, or a round of heartbeats for reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Thrift<N> {
    /// The followers to serve first, or `None` for all.
    quorum: Option<Vec<MemberId>>,
    request: Option<TimedRequest<N>>,
    /// The moving average of the latency.
    latency: Duration,
    /// Grows each time the chosen followers are late, and shrinks with each completed request. See `HEDGE_COST`.
    debt: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TimedRequest<N> {
    number: N,
    age: Duration,
}

impl<N: Copy + Ord> Thrift<N> {
    /// Returns whether a follower gets new requests at once.
    pub(super) fn includes(&self, id: MemberId) -> bool {
        self.quorum.as_ref().is_none_or(|quorum| quorum.contains(&id))
    }

    /// Starts timing a request, unless an earlier one is still being timed.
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

    /// Returns the time until the timed request is late, and must be sent to the other followers too.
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
