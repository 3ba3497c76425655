//! The linearizable reads of this process (`ReadIndex`; §6.4).
//!
//! A read must see every entry that was committed before it began. A request names the most recent read, so it gets its
//! term after the start of that read and of all earlier ones. The leader's response thus holds for all of them, however
//! late it arrives. The nonce keeps it from confirming a read of a later process with the same number.

use std::time::Duration;

use super::message::{Nonce, ReadId, ReadNumber};
use crate::id::Index;

/// The reads up to `number` may run once the log is applied up to `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ConfirmedRead {
    pub number: ReadNumber,
    pub index: Index,
}

/// The last read that reached each stage.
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

    pub(super) fn confirm(&mut self, id: ReadId, index: Index) {
        let is_open = self.confirmed.number < id.number && id.number <= self.begun;
        if id.nonce == self.nonce && is_open {
            self.confirmed = ConfirmedRead { number: id.number, index };
            self.unanswered_for = Duration::ZERO;
        }
    }

    /// Repeats the request, since it or its response may be lost.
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
