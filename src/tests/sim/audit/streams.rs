//! Checks that the streams of a link do not starve each other.

use super::{ANSWERS, Audit, Link, QUESTIONS};
use crate::id::Pid;
use crate::link::frame::StreamId;
use crate::tests::sim::message::Record;

impl Audit {
    /// Returns whether an envelope to `to` is still pending that the process `mark.writer` wrote
    /// before `mark`. Envelopes in outboxes that [may starve](Link::may_starve) do not count.
    pub(crate) fn has_pending_before(&self, mark: Record, to: Pid) -> bool {
        let Some(link) = self.links.get(&(mark.writer, to)) else { return false };
        let pending = link.pending.iter().map(|index| &link.entries[*index]);
        let mut earlier = pending.take_while(|entry| entry.record < mark);
        earlier.any(|entry| !link.may_starve(entry.outbox))
    }
}

impl Link {
    pub(crate) fn open_outbox(&mut self, outbox: u32) {
        self.extra_outboxes.push(outbox);
    }

    pub(crate) fn mark_steady_outbox(&mut self, outbox: u32) {
        self.steady_outboxes.push(outbox);
    }

    /// Returns whether the outbox shares its stream with another outbox that keeps sending. The
    /// documentation of `Server::outbox_to` says that such an outbox may starve.
    fn may_starve(&self, outbox: u32) -> bool {
        let mut others = self.steady_outboxes.iter().filter(|steady| **steady != outbox);
        others.any(|other| self.stream_of(*other) == self.stream_of(outbox))
    }

    /// Checks that an envelope was rightly returned with `WindowFull`: some other envelope must be
    /// pending in the same stream. Later envelopes of the same outbox do not count, because they
    /// cannot have filled the window yet.
    pub(crate) fn check_stream_holds_another(&mut self, record: Record) {
        let outbox = self.entry(record).outbox;
        let stream = self.stream_of(outbox);
        let mut pending = self.pending.iter().map(|index| &self.entries[*index]);
        let holds_another = pending.any(|other| {
            let is_behind = other.outbox == outbox && other.record >= record;
            !is_behind && self.stream_of(other.outbox) == stream
        });
        assert!(holds_another, "starvation: {record:?} returns from a window without envelopes");
    }

    fn stream_of(&self, outbox: u32) -> StreamId {
        match self.extra_outboxes.iter().position(|extra| *extra == outbox) {
            Some(count) => StreamId::of_outbox(count),
            None if outbox == QUESTIONS => StreamId::QUESTIONS,
            None if outbox == ANSWERS => StreamId::ANSWERS,
            None => StreamId::MAILBOX,
        }
    }
}
