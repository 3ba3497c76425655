//! Limits the unread `Returned` events, and watches whether the application reads them.
//!
//! The decision holds for a whole turn of the output thread: it keeps all of its events, or none. A
//! turn returns only a bounded amount, and a batch is never kept alive for a few of its messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::event::Event;
use crate::link::OnOutage;
use crate::link::frame::STREAMS;
use crate::threads::counters::Counters;
use crate::threads::events::EventChannel;
use crate::threads::shared::Shared;
use crate::time::Time;

/// The most events that may be unread. A limit in bytes is not enough, because each event takes
/// about 100 bytes in addition to its message, however tiny that is.
const MAX_EVENTS: usize = 2_000_000;

/// The limit until the application has read one of these events. Many applications never do, and
/// the full limit would waste their memory.
const MAX_EVENTS_AT_FIRST: usize = 250_000;

/// The limit while the application ignores these events.
const MAX_EVENTS_IF_IGNORED: usize = 512;

/// The byte limit grows with the send window. A smaller window than this counts as this size.
const MIN_WINDOW: usize = 1 << 20;

/// The least that an envelope occupies in a send window, in addition to its message.
const MIN_OVERHEAD: usize = 4;

/// An application ignores these events if it reads none of the unread ones for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an application that has kept up with all other events gets to read its first of these.
/// This is less than the default linger time, in which one that has stopped reading falls behind.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(3);

/// After a wait for the application has timed out, messages wait again only once it has stayed within
/// the limits for this long. Its reader may be the thread that the wait blocks in `send`, and each
/// of its reads would then begin another wait.
const PROBATION: Duration = Duration::from_secs(60);

/// How many changes per peer may return messages beyond the limits, until the application is within
/// them again. This keeps a flapping peer from filling the memory.
///
/// One restart makes up to four changes: the peer becomes unreachable, its inbox closes, the
/// outboxes stop waiting, and its next process comes up.
const CHANGES_PER_PEER: usize = 4;

/// Sends the `Returned` events. The caller can give each a tag of the type `T`, to learn later
/// which ones have stayed unread.
pub(super) struct ReturnedEvents<T> {
    channel: Arc<EventChannel>,
    counters: Arc<Counters>,
    window: usize,
    /// Whether messages may wait for the application. `OnOutage::Return` prefers a loss to a delay.
    may_wait: bool,
    /// The events that the application might not have read yet.
    unread: VecDeque<Unread<T>>,
    unread_bytes: usize,
    /// When the application was last seen to read one of these events, or to have none left.
    read_at: Time,
    was_read: bool,
    /// Until when messages wait for an application that is behind, and has read none of these events.
    first_read_due: Time,
    /// See [`PROBATION`].
    probation_until: Time,
    turn: Turn,
    /// See [`CHANGES_PER_PEER`].
    peer_changes: usize,
    /// Whether the outboxes are closed, so that no limit is needed any more.
    is_ending: bool,
}

struct Unread<T> {
    /// See [`EventChannel::send`].
    number: u64,
    bytes: u32,
    tag: T,
}

/// What the current turn does with undeliverable messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Keeps,
    /// The application is too far behind, but is reading. Ordinary messages wait for it in their
    /// outboxes, and the events of other messages are dropped.
    AwaitsReader,
    Drops,
    /// Like `Drops`, but without exceptions, because the application ignores these events.
    Ignored,
}

impl<T: Copy> ReturnedEvents<T> {
    pub(super) fn new(shared: &Shared) -> Self {
        Self {
            channel: shared.event_channel(),
            counters: Arc::clone(&shared.counters),
            window: shared.options.limits.window.max(MIN_WINDOW),
            may_wait: shared.options.limits.on_outage != OnOutage::Return,
            unread: VecDeque::new(),
            unread_bytes: 0,
            read_at: Time::START,
            was_read: false,
            first_read_due: Time::START,
            probation_until: Time::START,
            turn: Turn::Keeps,
            peer_changes: 0,
            is_ending: false,
        }
    }

    /// Decides what the turn that begins now does with undeliverable messages.
    pub(super) fn begin_turn(&mut self, now: Time) {
        self.watch_reader(now);
        let is_ignored = self.ignored_from().is_some_and(|since| now >= since);
        if self.is_ending || self.is_within_limits(is_ignored) {
            self.peer_changes = 0;
            self.turn = Turn::Keeps;
            return;
        }
        if self.was_read && (is_ignored || now < self.probation_until) {
            self.probation_until = now + PROBATION;
        }
        let is_awaited =
            if self.was_read { now >= self.probation_until } else { now < self.first_read_due };
        self.turn = if is_ignored {
            Turn::Ignored
        } else if is_awaited && self.may_wait {
            Turn::AwaitsReader
        } else {
            Turn::Drops
        };
    }

    fn watch_reader(&mut self, now: Time) {
        let taken = self.channel.taken();
        let has_read = self.forget_up_to(taken);
        self.was_read |= has_read;
        if has_read || self.unread.is_empty() {
            self.read_at = now;
        }
        if taken > 0 && taken == self.channel.sent() {
            self.first_read_due = now + FIRST_READ_TIMEOUT;
        }
    }

    /// Forgets the events that the application has read. Returns whether there were any.
    fn forget_up_to(&mut self, taken: u64) -> bool {
        let before = self.unread.len();
        while let Some(oldest) = self.unread.pop_front_if(|oldest| oldest.number <= taken) {
            self.unread_bytes -= oldest.bytes as usize;
        }
        self.unread.len() < before
    }

    fn is_within_limits(&self, is_ignored: bool) -> bool {
        if self.unread.is_empty() {
            return true;
        }
        // All send windows can be full, and return their messages at once.
        let all_windows = self.window.saturating_mul(self.peers() * STREAMS);
        let (events, bytes) = match (is_ignored, self.was_read) {
            (true, _) => (MAX_EVENTS_IF_IGNORED, self.window),
            (false, false) => (MAX_EVENTS_AT_FIRST, all_windows),
            (false, true) => (MAX_EVENTS, all_windows),
        };
        self.unread.len() < events && self.unread_bytes < bytes
    }

    fn peers(&self) -> usize {
        self.counters.peers().max(1)
    }

    /// Returns whether ordinary messages must wait in their outboxes instead of being returned.
    pub(super) fn awaits_reader(&self) -> bool {
        self.turn == Turn::AwaitsReader
    }

    /// Returns the time from which the application counts as ignoring these events, unless it reads
    /// one. Returns `None` if none is unread.
    pub(super) fn ignored_from(&self) -> Option<Time> {
        if self.unread.is_empty() { None } else { Some(self.read_at + READ_TIMEOUT) }
    }

    /// Lets the rest of this turn exceed the limits, unless the application ignores these events.
    /// Use this only for messages that are in memory already.
    pub(super) fn lift_limits(&mut self) {
        if self.turn != Turn::Ignored {
            self.turn = Turn::Keeps;
        }
    }

    /// [Lifts the limits](Self::lift_limits) for a peer that may have gone, whose messages can then
    /// all return at once. Returns `false` instead if too many such changes have piled up.
    pub(super) fn admit_peer_change(&mut self) -> bool {
        if self.peer_changes >= CHANGES_PER_PEER * self.peers() {
            return false;
        }
        self.peer_changes += 1;
        self.lift_limits();
        true
    }

    /// Keeps all further events, for the final report. Call this once the outboxes are closed.
    pub(super) fn begin_ending(&mut self) {
        self.is_ending = true;
        self.turn = Turn::Keeps;
    }

    /// Extends the timeouts by `pause`, in which the application was suspended too.
    pub(super) fn handle_pause(&mut self, pause: Duration) {
        self.read_at += pause;
        self.first_read_due += pause;
        self.probation_until += pause;
    }

    /// Sends the event for a message of this length. Returns `false` if it was dropped instead.
    pub(super) fn emit(&mut self, event: Event, length: usize, tag: T) -> bool {
        let sent = if self.turn == Turn::Keeps { self.channel.send(event) } else { None };
        let Some(number) = sent else {
            self.channel.count_missed();
            return false;
        };
        let bytes = u32::try_from(length + MIN_OVERHEAD).unwrap_or(u32::MAX);
        self.unread.push_back(Unread { number, bytes, tag });
        self.unread_bytes += bytes as usize;
        true
    }

    /// Returns the tags of the events that are unread at this moment.
    pub(super) fn unread_tags(&mut self) -> impl Iterator<Item = T> {
        self.forget_up_to(self.channel.taken());
        self.unread.iter().map(|unread| unread.tag)
    }
}
