//! Chooses the followers that the leader serves first.
//!
//! A commit or a read needs only a quorum. So the leader sends its requests to the quorum that responded first the last
//! time ("thrifty" in Moraru et al., EPaxos, 2013). If that takes unusually long, it sends them to all followers
//! ("hedged requests" in Dean and Barroso, The Tail at Scale, 2013). This only delays messages, which is always safe.

use std::time::Duration;

use crate::id::MemberId;

/// The longest time for which the leader holds back anything from a follower.
pub(super) const MAX_DELAY: Duration = Duration::from_millis(4);

/// A request is late after this many times the usual latency.
const LATE: u32 = 3;

/// It takes this many requests to pay for a late one. So hedging delays too few requests to affect the 99th percentile.
const HEDGE_COST: u32 = 200;
const MAX_DEBT: u32 = 4 * HEDGE_COST;

/// Times one request at a time. Requests have growing numbers: indexes or rounds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Thrift {
    /// The followers to serve first, or `None` for all.
    quorum: Option<Vec<MemberId>>,
    /// The number and the age of the timed request.
    request: Option<(u64, Duration)>,
    /// The moving average of the latency.
    latency: Duration,
    /// The cost of the recent late requests that is not paid yet.
    debt: u32,
}

impl Thrift {
    pub(super) fn includes(&self, id: MemberId) -> bool {
        self.quorum.as_ref().is_none_or(|quorum| quorum.contains(&id))
    }

    pub(super) fn handle_request(&mut self, number: u64) {
        self.request.get_or_insert((number, Duration::ZERO));
    }

    /// Notes that these followers have completed a quorum for all requests up to a number.
    pub(super) fn handle_quorum(&mut self, number: u64, quorum: impl Iterator<Item = MemberId>) {
        let Some((_, age)) = self.request.take_if(|(timed, _)| *timed <= number) else { return };
        self.debt = self.debt.saturating_sub(1);
        self.quorum = (age < self.timeout() && self.debt < MAX_DEBT).then(|| quorum.collect());
        self.latency = (self.latency * 7 + age.min(MAX_DELAY)) / 8;
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some((_, age)) = &mut self.request {
            *age += elapsed;
        }
        if self.poll_timeout() == Some(Duration::ZERO) {
            self.quorum = None;
            self.debt += HEDGE_COST;
        }
    }

    /// Returns when the other followers get the timed request.
    pub(super) fn poll_timeout(&self) -> Option<Duration> {
        let (_, age) = self.request.filter(|_| self.quorum.is_some())?;
        Some(self.timeout().saturating_sub(age))
    }

    fn timeout(&self) -> Duration {
        (self.latency * LATE).min(MAX_DELAY)
    }
}
