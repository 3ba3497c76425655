//! Follows the fate of every envelope in a simple model, step by step.

mod questions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::event::Reason;
use crate::id::{Incarnation, Pid};
use crate::sim::audit::questions::QuestionAudit;
use crate::sim::message::{Mode, Record};
use crate::stats::{Dropped, PeerStats};

/// Identifies a process by its incarnation.
pub(super) type ProcessId = u64;

/// Checks every step of every server. A broken promise fails the test.
#[derive(Default)]
pub(super) struct Audit {
    streams: BTreeMap<(ProcessId, Pid), Stream>,
    pub(super) questions: QuestionAudit,
}

/// The envelopes from one process to one peer, whichever process of the peer receives them.
#[derive(Default)]
struct Stream {
    entries: Vec<Entry>,
    /// The indices of the entries that are neither acknowledged nor dropped, in order.
    pending: BTreeSet<usize>,
    acknowledged: u64,
    dropped: Dropped,
    /// What each process of the peer has received.
    listeners: BTreeMap<ProcessId, Listener>,
    /// The number of entries when the peer last accepted no more envelopes.
    closed_at: usize,
    /// The first entry that the statistics count. They restart when the peer is added again.
    first: usize,
}

struct Entry {
    serial: u64,
    /// The number of the outbox that it was sent through.
    lane: u32,
    mode: Mode,
    outcome: Outcome,
    /// The process that must never receive it, since it was returned.
    barred: Option<ProcessId>,
    /// The processes whose applications have read it.
    entered: Vec<ProcessId>,
    /// The process that last learned that it missed this envelope.
    told: Option<ProcessId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Pending,
    Acknowledged {
        by: ProcessId,
    },
    /// Dropped. The recipient has to learn that it missed the envelope.
    Missed,
    /// Dropped for a good reason. The recipient does not have to know.
    Settled,
}

/// What one process has received from a stream.
#[derive(Clone, Default)]
struct Listener {
    /// The last entry that it received through each outbox.
    last: BTreeMap<u32, usize>,
    /// How many envelopes it learned that it missed, each time. The model has not explained these
    /// reports yet.
    missed: VecDeque<u64>,
    /// How many missed envelopes may be reported to it, but do not have to be.
    excused: u64,
    /// How many missed envelopes were reported to it earlier than expected.
    ahead: u64,
}

impl Audit {
    fn stream(&mut self, from: ProcessId, to: Pid) -> &mut Stream {
        self.streams.entry((from, to)).or_default()
    }

    /// Records that an envelope was put in an outbox.
    pub(super) fn put(&mut self, to: Pid, record: Record, lane: u32, mode: Mode) {
        let stream = self.stream(record.writer, to);
        stream.pending.insert(stream.entries.len());
        let (serial, outcome, entered) = (record.serial, Outcome::Pending, Vec::new());
        stream.entries.push(Entry {
            serial,
            lane,
            mode,
            outcome,
            barred: None,
            entered,
            told: None,
        });
    }

    /// Records that the sender counts an envelope as acknowledged by this process.
    pub(super) fn acknowledge(&mut self, to: Pid, record: Record, by: Option<ProcessId>) {
        let stream = self.stream(record.writer, to);
        let by = by.expect("a process of the peer has acknowledged it");
        let place = stream.place(record);
        assert!(stream.pending.remove(&place), "{record:?} is acknowledged, but was not pending");
        stream.entries[place].outcome = Outcome::Acknowledged { by };
        stream.acknowledged += 1;
    }

    /// Records that the sender reports an envelope as undeliverable. If it is too large for the
    /// sender itself (`own`), the recipient does not learn of a gap.
    pub(super) fn return_to_sender(
        &mut self,
        (to, peer_process): (Pid, Option<ProcessId>),
        record: Record,
        reason: Reason,
        own: bool,
    ) {
        let stream = self.stream(record.writer, to);
        if reason == Reason::Removed {
            return stream.take_back(record);
        }
        let place = stream.place(record);
        assert!(stream.pending.remove(&place), "{record:?} is dropped, but was not pending");
        let mode = stream.entries[place].mode;
        let dropped = &mut stream.dropped;
        let (count, outcome) = match reason {
            Reason::TooLarge { .. } if own => (&mut dropped.too_large, Outcome::Settled),
            Reason::TooLarge { .. } => (&mut dropped.too_large, Outcome::Missed),
            Reason::PeerDown => (&mut dropped.peer_down, Outcome::Missed),
            Reason::WindowFull => {
                assert_eq!(mode, Mode::OrReturn, "{record:?} should have waited for room");
                (&mut dropped.window_full, Outcome::Missed)
            }
            Reason::Restarted => {
                assert_ne!(mode, Mode::None, "{record:?} was for any process");
                (&mut dropped.restarted, Outcome::Settled)
            }
            _ => (&mut dropped.inbox_closed, Outcome::Settled),
        };
        *count += 1;
        stream.entries[place].outcome = outcome;
        if reason == Reason::Restarted {
            stream.entries[place].barred = peer_process;
        }
    }

    /// Records that the peer accepts no more envelopes, as the sender has learned.
    pub(super) fn close(&mut self, from: ProcessId, to: Pid) {
        let stream = self.stream(from, to);
        stream.closed_at = stream.entries.len();
    }

    /// Records that the sender has removed the peer from its list. Unacknowledged envelopes return,
    /// and broadcasts go to the other peers only. The peer may never learn what it missed before.
    pub(super) fn unlist(&mut self, from: ProcessId, to: Pid) {
        let stream = self.stream(from, to);
        for place in std::mem::take(&mut stream.pending) {
            stream.entries[place].outcome = Outcome::Settled;
        }
        stream.closed_at = stream.entries.len();
    }

    /// Records that the peer is listed again. Its statistics restart.
    pub(super) fn relist(&mut self, from: ProcessId, to: Pid) {
        let stream = self.stream(from, to);
        assert!(stream.pending.is_empty(), "sent to {to} while it was not listed");
        (stream.acknowledged, stream.dropped) = (0, Dropped::default());
        stream.first = stream.entries.len();
    }

    /// Compares the model with the sender's statistics. Call this after each turn.
    pub(super) fn check_stats(&mut self, (from, to): (ProcessId, Pid), stats: &PeerStats) {
        let stream = self.stream(from, to);
        assert_eq!(stats.acknowledged, stream.acknowledged, "{from} to {to}: acknowledged");
        let indices = stats.acknowledged + stats.dropped.total() + stats.queued + stats.in_flight;
        assert_eq!(stats.accepted, indices, "{from} to {to}: the counts do not add up: {stats:?}");
        assert_eq!(stats.dropped, stream.dropped, "{from} to {to}: dropped");
        let unacknowledged = stats.queued + stats.in_flight > 0;
        let told = stats.oldest_unacknowledged.is_some();
        assert_eq!(told, unacknowledged, "{from} to {to}: oldest {stats:?}");
        let put = (stream.entries.len() - stream.first) as u64;
        assert!(stats.accepted <= put, "{from} to {to}: accepted {stats:?} of {put}");
        let waiting = put - stats.accepted;
        let pending = stats.queued + stats.in_flight + waiting;
        assert_eq!(pending, stream.pending.len() as u64, "{from} to {to}: pending {stats:?}");
    }

    /// Records that an application read an envelope from the inbox of this process.
    pub(super) fn enter(&mut self, (at, to): (ProcessId, Pid), record: Record) {
        let stream = self.stream(record.writer, to);
        let place = stream.place(record);
        let Entry { lane, mode, barred, .. } = stream.entries[place];
        let last = stream.listeners.entry(at).or_default().last.get(&lane).copied();
        assert!(last.is_none_or(|last| last < place), "{at} got {record:?} after {last:?}");
        stream.account_for_all_until(place, at, lane);
        stream.listeners.entry(at).or_default().last.insert(lane, place);
        let entered = &mut stream.entries[place].entered;
        let fits = match mode {
            Mode::None => true,
            Mode::OrReturn => entered.is_empty(),
            Mode::ForSession(session) => session.process().map(Incarnation::to_wire) == Some(at),
        };
        assert!(fits && barred != Some(at), "{at} got {record:?}, which was not for it");
        entered.push(at);
    }

    /// Records that a process learned how many envelopes it missed.
    pub(super) fn miss(&mut self, (at, to): (ProcessId, Pid), from: ProcessId, count: u64) {
        self.stream(from, to).listeners.entry(at).or_default().missed.push_back(count);
    }

    /// How many envelopes are neither acknowledged nor dropped, according to the model.
    pub(super) fn pending(&self, from: ProcessId, to: Pid) -> usize {
        self.streams.get(&(from, to)).map_or(0, |stream| stream.pending.len())
    }

    /// Checks that the sender returns exactly the pending envelopes when it ends, in order.
    pub(super) fn check_undelivered(&self, from: ProcessId, to: Pid, undelivered: &[Record]) {
        let stream = self.streams.get(&(from, to));
        let pending = stream.map_or(Vec::new(), |stream| {
            stream.pending.iter().map(|place| stream.entries[*place].serial).collect()
        });
        let mut serials: Vec<_> = undelivered.iter().map(|record| record.serial).collect();
        // There is no order between envelopes of different outboxes.
        if stream.is_some_and(Stream::has_several_lanes) {
            serials.sort_unstable();
        }
        assert_eq!(serials, pending, "{from} to {to}: undelivered");
    }

    /// Checks that a process has received everything that it acknowledged. This holds once it has
    /// read its whole inbox, or has died.
    pub(super) fn check_acknowledged(&self, at: ProcessId) {
        for ((from, to), stream) in &self.streams {
            for entry in &stream.entries {
                let acknowledged = entry.outcome == Outcome::Acknowledged { by: at };
                let entered = entry.entered.contains(&at);
                let Entry { serial, .. } = entry;
                assert!(
                    !acknowledged || entered,
                    "{from} to {to}: {at} acknowledged {serial} without reading it"
                );
            }
        }
    }

    /// Checks two processes that are quiet. Everything from one to the other was acknowledged, or
    /// the receiver knows how many envelopes it missed.
    pub(super) fn check_quiet(&mut self, from: ProcessId, to: Pid, at: ProcessId) {
        let stream = self.stream(from, to);
        assert!(stream.pending.is_empty(), "{from} to {to}: {:?} still pending", stream.pending);
        stream.account_for_all(at);
    }
}

impl Stream {
    fn has_several_lanes(&self) -> bool {
        self.entries.iter().any(|entry| entry.lane != 0)
    }

    /// Records that an envelope returns because its peer was removed. It may have been sent after
    /// the removal.
    fn take_back(&mut self, record: Record) {
        let found = self.entries.binary_search_by_key(&record.serial, |entry| entry.serial);
        let Ok(place) = found else { return };
        self.pending.remove(&place);
        let entry = &mut self.entries[place];
        assert!(
            matches!(entry.outcome, Outcome::Pending | Outcome::Settled),
            "{record:?} returned twice"
        );
        entry.outcome = Outcome::Settled;
    }

    fn place(&self, record: Record) -> usize {
        let found = self.entries.binary_search_by_key(&record.serial, |entry| entry.serial);
        found.unwrap_or_else(|_| panic!("{record:?} was never sent"))
    }

    /// Checks the envelopes of one outbox between the last one that a process received and `end`.
    /// Each of them was reported to it as missed, was received by another process, or was dropped
    /// for another reason.
    fn account_for_all_until(&mut self, end: usize, at: ProcessId, lane: u32) {
        let needed = self.count_missed(end, at, lane);
        // Missed envelopes of another outbox may be reported first. Those of the same outbox are
        // reported at the beginning of their batch.
        let Dropped { too_large, peer_down, window_full, .. } = self.dropped;
        let missed = too_large + peer_down + window_full;
        let early = if self.has_several_lanes() { u64::MAX } else { missed };
        self.listeners.entry(at).or_default().take_told(needed, Some(early), at);
    }

    /// Checks the same for all outboxes, after the last envelope. Every report of missed envelopes
    /// must be true.
    fn account_for_all(&mut self, at: ProcessId) {
        let end = self.entries.len();
        let lanes: BTreeSet<u32> = self.entries.iter().map(|entry| entry.lane).collect();
        let needed = lanes.into_iter().map(|lane| self.count_missed(end, at, lane)).sum();
        self.listeners.entry(at).or_default().take_told(needed, None, at);
    }

    /// Counts the envelopes that must be reported to a process as missed, from the last one that it
    /// received up to `end`.
    fn count_missed(&mut self, end: usize, at: ProcessId, lane: u32) -> u64 {
        let others = self.listeners.iter().filter(|(listener, _)| **listener != at);
        let told = |listener: &Listener| !listener.missed.is_empty() || listener.ahead > 0;
        let others_told = others.into_iter().any(|(_, listener)| told(listener));
        let last = self.listeners.entry(at).or_default().last.get(&lane).copied();
        let (mut needed, mut excused) = (0, 0);
        for place in last.map_or(0, |last| last + 1)..end {
            let entry = &mut self.entries[place];
            if entry.lane != lane {
                continue;
            }
            match entry.outcome {
                Outcome::Missed => {
                    let known = entry.told.is_some() || !entry.entered.is_empty();
                    if known || others_told || place < self.closed_at {
                        excused += 1;
                    } else {
                        needed += 1;
                    }
                    entry.told = Some(at);
                }
                Outcome::Acknowledged { by } => {
                    assert_ne!(by, at, "{at} acknowledged {} without reading it", entry.serial);
                }
                Outcome::Settled => {}
                Outcome::Pending => panic!("{at} skipped {}, which is pending", entry.serial),
            }
        }
        self.listeners.entry(at).or_default().excused += excused;
        needed
    }
}

impl Listener {
    /// Checks the reports of missed envelopes. They must cover the `needed` ones. Further reports
    /// are excused or early, since a report precedes the batch that the envelopes belonged to. At most
    /// `early` envelopes are reported early, and none if it is `None`.
    fn take_told(&mut self, needed: u64, early: Option<u64>, at: ProcessId) {
        let known = self.ahead.min(needed);
        self.ahead -= known;
        let needed = needed - known;
        let mut told = 0;
        while told < needed || early.is_none() && !self.missed.is_empty() {
            let next = self.missed.pop_front();
            told += next
                .unwrap_or_else(|| panic!("{at} learned of {told} missed envelopes, not {needed}"));
        }
        self.ahead += told - needed;
        // The reports that cannot be early must be excused.
        let most = early.unwrap_or(0);
        let excused = self.ahead.saturating_sub(most).min(self.excused);
        self.excused -= excused;
        self.ahead -= excused;
        assert!(self.ahead <= most, "{at} learned of {told} missed envelopes instead of {needed}");
    }
}
