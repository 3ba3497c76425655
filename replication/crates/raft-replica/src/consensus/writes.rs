//! Tracks which changes are on the disk. The protocol continues during a write (§10.2.1).
//!
//! In the thesis, a member writes to its disk before it responds (§3.8). Here, the state in memory runs ahead of the
//! disk, and the member keeps handling messages. This is safe because other members only ever rely on state that
//! survives a crash:
//!
//! - A granted vote or an acknowledgement of new entries is placed in [`Write::then`], and is sent only after that
//!   write is durable.
//! - [`Writes::durable`] tells how much of the *current* log is durable. A truncation lowers this index, and also the
//!   last index of each write in flight. So when a write of replaced entries completes, it does not mark their
//!   replacements as durable.

use std::collections::VecDeque;
use std::time::Duration;

use super::log::Log;
use super::message::Message;
use crate::entry::{HardState, LogEntry};
use crate::id::{Index, MemberId};

/// The leader's disk counts as lagging if a write takes this many times as long as a quorum of followers needed for the
/// same entries. The factor is well above two, because even on identical disks, a write takes twice as long when it has
/// to wait for the previous write.
const LAG_FACTOR: u32 = 4;

/// Counts the writes of one process. The first one is 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct WriteNumber(u64);

/// A set of changes that the caller must make durable. The caller must complete writes in order. Within a write,
/// `entries` must not become durable before `state`, because a crash could otherwise leave entries on the disk whose
/// term is later than the stored current term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Write {
    pub number: WriteNumber,
    pub state: HardState,
    /// The entries to append. If the log on the disk already has entries at or after the first index of these entries,
    /// the old entries are discarded.
    pub entries: Vec<LogEntry>,
    /// Messages to send when the write is durable.
    pub then: Vec<(MemberId, Message)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Writes {
    /// The number of the last write.
    number: WriteNumber,
    in_flight: VecDeque<InFlight>,
    durable: Index,
    durable_state: HardState,
    /// Messages that must wait until the next write is durable.
    deferred: Vec<(MemberId, Message)>,
    /// A clock that advances only while a write is in flight, so that idle time does not count as a stall.
    clock: Duration,
    last_completed_at: Duration,
    latency: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct InFlight {
    number: WriteNumber,
    state: HardState,
    /// The index up to which the log will be durable once this write completes. A truncation of the log lowers it.
    last: Index,
    began_at: Duration,
    /// How long a quorum of followers took to write the same entries. `None` until a quorum has acknowledged them.
    quorum_latency: Option<Duration>,
}

impl Writes {
    pub(super) fn new(durable_state: HardState, durable: Index) -> Self {
        Self { durable, durable_state, ..Self::default() }
    }

    /// Returns the last index of the current log that is on the disk.
    pub(super) fn durable(&self) -> Index {
        self.durable
    }

    pub(super) fn durable_state(&self) -> HardState {
        self.durable_state
    }

    /// Returns the last index that is durable or being written.
    pub(super) fn submitted(&self) -> Index {
        self.in_flight.back().map_or(self.durable, |write| write.last)
    }

    /// Returns how long writes have been in flight without any of them completing.
    pub(super) fn stalled_for(&self) -> Duration {
        self.clock - self.last_completed_at
    }

    /// Returns whether the oldest write in flight contains no entries after `index`. Returns `false` if no write is in
    /// flight.
    pub(super) fn is_behind(&self, index: Index) -> bool {
        self.in_flight.front().is_some_and(|write| write.last <= index)
    }

    /// Estimates the latency of the disk. This is the duration of the last completed write, or the time for which the
    /// disk has currently been stalled, whichever is longer.
    pub(super) fn latency(&self) -> Duration {
        self.latency.max(self.stalled_for())
    }

    /// Returns whether the local disk has been stalled for at least `limit`, although a quorum has written the same
    /// entries much faster. A leader whose disk lags in this way steps down.
    pub(super) fn lags_behind_quorum(&self, limit: Duration) -> bool {
        let Some(write) = self.in_flight.front() else { return false };
        let Some(quorum_latency) = write.quorum_latency else { return false };
        self.stalled_for() >= limit.max(LAG_FACTOR * quorum_latency)
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if !self.in_flight.is_empty() {
            self.clock += elapsed;
        }
    }

    pub(super) fn defer(&mut self, to: MemberId, message: Message) {
        self.deferred.push((to, message));
    }

    /// Returns a write that contains all changes since the previous write, or `None` if nothing has changed.
    pub(super) fn poll(&mut self, state: HardState, log: &Log) -> Option<Write> {
        let entries: Vec<_> = log.entries_from(self.submitted().next()).cloned().collect();
        let submitted_state = self.in_flight.back().map_or(self.durable_state, |write| write.state);
        if entries.is_empty() && state == submitted_state {
            return None;
        }
        assert!(state.term >= submitted_state.term, "the term on the disk must not fall");
        let number = WriteNumber(self.number.0 + 1);
        self.number = number;
        self.in_flight.push_back(InFlight {
            number,
            state,
            last: log.last().index,
            began_at: self.clock,
            quorum_latency: None,
        });
        // Drop the deferred messages of earlier terms. Each deferred message tells its recipient that a vote or some
        // entries are durable. After a change of term, that vote or those entries may have been replaced before they
        // were ever written, so the message could be false.
        self.deferred.retain(|(_, message)| message.term == state.term);
        let then = std::mem::take(&mut self.deferred);
        Some(Write { number, state, entries, then })
    }

    /// Records that all writes up to and including `number` are durable.
    pub(super) fn complete(&mut self, number: WriteNumber) {
        let count = self.in_flight.partition_point(|write| write.number <= number);
        for write in self.in_flight.drain(..count) {
            self.durable = write.last;
            self.durable_state = write.state;
            self.latency = self.clock - write.began_at;
            self.last_completed_at = self.clock;
        }
    }

    /// Records that a quorum has written the entries up to `index`. If the local writes of those entries are still in
    /// flight, each of them remembers how long the quorum took, so that `lags_behind_quorum` can compare the local disk
    /// with the quorum.
    pub(super) fn handle_commit(&mut self, index: Index) {
        let known = self.in_flight.partition_point(|write| write.quorum_latency.is_some());
        for write in self.in_flight.range_mut(known..).take_while(|write| write.last <= index) {
            write.quorum_latency = Some(self.clock - write.began_at);
        }
    }

    /// Records that the entries at and after `from` were removed from the log. A write in flight may still contain
    /// removed entries, so this also lowers the last index of each such write. Otherwise, when that write completed,
    /// new entries at the same indexes would wrongly count as durable.
    pub(super) fn truncate(&mut self, from: Index) {
        self.durable = self.durable.min(from - 1);
        for write in self.in_flight.iter_mut().rev().take_while(|write| write.last >= from) {
            write.last = from - 1;
        }
    }

    /// Records that the log was replaced by a durable snapshot that ends at `index`.
    pub(super) fn install_snapshot(&mut self, index: Index) {
        self.durable = index;
        for write in &mut self.in_flight {
            write.last = index;
        }
    }
}
