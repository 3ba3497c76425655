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

/// A request counts as late once it has taken this many times the average latency.
const LATE: u32 = 3;

/// The penalty that is added to `Thrift::debt` each time the followers that the leader contacted first respond late,
/// which forces the leader to contact the remaining followers as well.
///
/// Each completed request reduces the debt by 1, and while the debt is too high, the leader contacts all followers from
/// the start. With a penalty of 200, at most about one request in 200 is therefore late in the long run, which is too
/// few to affect the 99th percentile of the latency.
const HEDGE_COST: u32 = 200;
/// While `Thrift::debt` is at least this high, the chosen followers have been late too often, and the leader sends
/// every request to all followers.
const MAX_DEBT: u32 = 4 * HEDGE_COST;

/// Chooses the followers that get a new request immediately, namely those that responded fastest to an earlier request.
///
/// To find the fastest followers, this type picks one request, records the order of the responses, and then picks
/// another request. `N` is the type of a request's number: a log index for writes, or a heartbeat round for reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Thrift<N> {
    /// The followers that get new requests at once. `None` means that all followers do.
    quorum: Option<Vec<MemberId>>,
    request: Option<TimedRequest<N>>,
    /// The moving average of the time that a quorum takes to respond to a request.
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

    /// Records that the followers in `quorum` have responded to all requests up to `number`, and that their responses
    /// completed a quorum. If that includes the request that is being timed, and they responded in time, the leader
    /// normally contacts these followers first from now on.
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

    /// Returns the time until the request that is being timed counts as late. At that point, the leader must send the
    /// request to the remaining followers as well.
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
