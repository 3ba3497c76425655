//! The channel of events to the application.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::event::Event;
use crate::threads::reporting::counters::ServerCounters;

/// The channel of events to the application. The application is free to ignore its events, so
/// sending must never block, and unread events must not pile up without limit.
#[derive(Debug)]
pub(crate) struct EventChannel {
    events: Sender<Event>,
    counters: Arc<ServerCounters>,
    /// How many events were ever put into the channel. A 32-bit `usize` would overflow.
    sent: AtomicU64,
}

/// Sends events into the channel. Each source of events has its own sink, with a quota that limits
/// how many of its events may be unread. Events beyond the quota are dropped and counted.
///
/// `Returned` events hold messages, so `output/returned_events.rs` has other rules for them.
#[derive(Debug)]
pub(crate) struct EventSink {
    channel: Arc<EventChannel>,
    /// The [numbers](EventChannel::send) of the events that the application might not have read
    /// yet.
    unread: VecDeque<u64>,
    quota: EventQuota,
}

/// How many events of one [`EventSink`] may be unread.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventQuota(usize);

impl EventQuota {
    /// The limit for unread events about one peer's state, such as `Up` and `Stalled`. The input
    /// thread and the output thread may each have this many.
    pub(crate) const PEER_STATES: Self = Self(32);
    /// The limit per peer for unread `Missed` events, which report that the peer has given up on
    /// delivering messages. The limit is high because every received frame can cause such an event.
    pub(crate) const GAPS: Self = Self(1_024);
    /// The limit for unread `Rejected` events. The input thread and the output thread may each have
    /// this many.
    pub(crate) const REJECTIONS: Self = Self(64);
}

impl EventChannel {
    /// Creates the channel, and the receiver from which the application reads the events.
    pub(crate) fn new(counters: Arc<ServerCounters>) -> (Arc<Self>, Receiver<Event>) {
        // The channel itself is unbounded, and each source of events limits how many of its own are
        // unread. With one shared limit, a busy source could crowd out the events of all others.
        let (events, receiver) = unbounded();
        let channel = Self { events, counters, sent: AtomicU64::new(0) };
        (Arc::new(channel), receiver)
    }

    pub(crate) fn sink(self: &Arc<Self>, quota: EventQuota) -> EventSink {
        let channel = Arc::clone(self);
        EventSink { channel, unread: VecDeque::new(), quota }
    }

    /// Sends an event, and returns its number. The events of a channel are numbered in order, from
    /// 1. Returns `None` if the application has dropped the channel.
    pub(crate) fn send(&self, event: Event) -> Option<u64> {
        self.events.try_send(event).ok()?;
        Some(self.sent.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Counts an event that was dropped instead of being sent.
    pub(crate) fn count_missed(&self) {
        self.counters.update(|stats| stats.events_missed += 1);
    }

    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns how many events the application has read. The channel is first in, first out, so
    /// these are the events up to that number.
    pub(crate) fn taken(&self) -> u64 {
        self.sent().saturating_sub(self.events.len() as u64)
    }
}

impl EventSink {
    /// Returns whether the quota allows another event.
    pub(crate) fn has_capacity(&mut self) -> bool {
        let taken = self.channel.taken();
        while self.unread.pop_front_if(|oldest| *oldest <= taken).is_some() {}
        self.unread.len() < self.quota.0
    }

    /// Sends the event to the application. If too many events are unread, drops the event and
    /// counts it in `events_missed`.
    pub(crate) fn emit(&mut self, event: Event) {
        let sent = if self.has_capacity() { self.channel.send(event) } else { None };
        match sent {
            Some(number) => self.unread.push_back(number),
            None => self.channel.count_missed(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::PEER;
    use crate::time::Time;

    const STALLED: Event = Event::Stalled { peer: PEER };

    fn channel() -> (Arc<EventChannel>, Receiver<Event>, Arc<ServerCounters>) {
        let counters = Arc::new(ServerCounters::new(&[PEER]));
        let (channel, events) = EventChannel::new(Arc::clone(&counters));
        (channel, events, counters)
    }

    #[test]
    fn events_still_arrive_after_four_billion_others() {
        let (channel, events, _) = channel();
        channel.sent.store(u64::from(u32::MAX) - 1, Ordering::Relaxed);
        let mut sink = channel.sink(EventQuota(2));
        for _ in 0..3 {
            sink.emit(STALLED);
            sink.emit(STALLED);
            assert_eq!(events.try_iter().count(), 2);
        }
    }

    #[test]
    fn no_sink_crowds_out_the_events_of_others() {
        let (channel, events, counters) = channel();
        let quotas = [EventQuota::PEER_STATES, EventQuota::REJECTIONS, EventQuota::REJECTIONS];
        let mut sinks = quotas.map(|quota| channel.sink(quota));
        let mut unread = 0;
        for sink in &mut sinks {
            for _ in 0..1_000 {
                sink.emit(STALLED);
            }
            assert!(events.len() > unread && !sink.has_capacity());
            unread = events.len();
        }
        let missed = counters.snapshot(Time::START).events_missed as usize;
        assert_eq!(unread + missed, 1_000 * sinks.len());
        // After the application takes all events, every sink accepts events again.
        assert_eq!(events.try_iter().count(), unread);
        assert!(sinks.iter_mut().all(EventSink::has_capacity));
    }
}
