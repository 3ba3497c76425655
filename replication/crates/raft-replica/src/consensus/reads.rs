//! The linearizable reads of this process (`ReadIndex`; §6.4).
//!
//! A read must see every entry that was committed before the read began. So the member asks the leader for its commit
//! index, the *read index*, and runs the read once it has applied the log up to there.
//!
//! Reads are numbered, and a request to the leader carries the number of the latest read. That read and all earlier
//! ones began before the request was sent, so the response is valid for all of them, however late it arrives. The
//! request also carries the process's nonce. This is because the numbering starts again after a restart, and a response
//! from before the restart must not confirm a new read that has the same number.

use std::time::Duration;

use super::message::{Nonce, ReadId, ReadNumber};
use crate::id::Index;

/// The leader's confirmation of linearizable reads. All reads up to `number` may run once the state machine has applied
/// the log up to `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ConfirmedRead {
    pub number: ReadNumber,
    pub index: Index,
}

/// Tracks the linearizable reads of this process. Reads are numbered consecutively, so three numbers suffice: the last
/// read that has begun, the last read for which a request was sent to the leader, and the last read that the leader has
/// confirmed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reads {
    nonce: Nonce,
    begun: ReadNumber,
    requested: ReadNumber,
    confirmed: ConfirmedRead,
    unanswered_for: Duration,
}

impl Reads {
    pub(super) fn new(nonce: Nonce) -> Self {
        Self { nonce, ..Self::default() }
    }

    pub(super) fn begin(&mut self) -> ReadNumber {
        self.begun = self.begun.next();
        self.begun
    }

    pub(super) fn confirmed(&self) -> ConfirmedRead {
        self.confirmed
    }

    /// Returns one request for all reads that have begun since the last request.
    pub(super) fn poll_request(&mut self) -> Option<ReadId> {
        if self.requested == self.begun {
            return None;
        }
        self.requested = self.begun;
        Some(ReadId { nonce: self.nonce, number: self.begun })
    }

    /// Records the read index from the leader's response. The response is ignored if it answers a request of another
    /// process, or if it confirms no new read.
    pub(super) fn confirm(&mut self, id: ReadId, index: Index) {
        let is_open = self.confirmed.number < id.number && id.number <= self.begun;
        if id.nonce == self.nonce && is_open {
            self.confirmed = ConfirmedRead { number: id.number, index };
            self.unanswered_for = Duration::ZERO;
        }
    }

    /// Makes `poll_request` ask again for all unconfirmed reads, because the request or its response may have been
    /// lost.
    pub(super) fn retry(&mut self) {
        self.requested = self.confirmed.number;
        self.unanswered_for = Duration::ZERO;
    }

    pub(super) fn tick(&mut self, elapsed: Duration, timeout: Duration) {
        if self.requested > self.confirmed.number {
            self.unanswered_for += elapsed;
            if self.unanswered_for >= timeout {
                self.retry();
            }
        }
    }
}
