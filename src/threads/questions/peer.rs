//! What the table of calls knows about one peer: which process reads questions, and the questions
//! that are open.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasherDefault, Hasher};

use crossbeam_channel::Sender;

use super::call::{CallId, SetId, Turn};
use crate::event::ReturnReason;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::no_answer::NoAnswer;

/// How many questions of sets may be under way to one peer. The peer has space for this many
/// answers, however large they are. Calls of `ask` do not count, because threads limit their number.
pub(super) const MAX_UNDER_WAY: usize = 256;

/// How many questions to one peer may wait in the outbox. A question keeps its place and its message
/// there even if its call has ended. With fewer, calls would wait in line below their limit.
const MAX_IN_OUTBOX: usize = MAX_UNDER_WAY;

pub(super) type Peers = BTreeMap<Pid, Peer>;

/// What the failure detector has last reported of a peer.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Status {
    /// The peer has not been heard since it was added, but does not count as absent yet.
    #[default]
    Unknown,
    Up(Incarnation),
    Away,
}

#[derive(Default)]
pub(super) struct Peer {
    pub(super) status: Status,
    /// Gets a new value each time that the peer comes up, even with the same process.
    pub(super) stay: u64,
    /// The process that is known to hear this one. Any other may stop without sending this server a
    /// last acknowledgement, so questions to it could not be repeated.
    pub(super) confirmed: Option<Incarnation>,
    /// The last process that has stopped reading. It may still be up, to send its last answers.
    pub(super) stopped: Option<Incarnation>,
    /// The last process that has closed its inbox without stopping.
    pub(super) closed: Option<Incarnation>,
    /// The process that has done so or has left for good, unless one has come up since. No successor
    /// is expected, so the calls up to this serial number do not wait for one.
    pub(super) finished: Option<(Incarnation, u64)>,
    pub(super) open: OpenQuestions,
}

impl Peer {
    /// Returns the process that gets new questions, or `None` if they have to wait.
    pub(super) fn reader(&self) -> Option<Incarnation> {
        self.open_process().filter(|process| self.confirmed == Some(*process))
    }

    /// Returns whether the peer takes questions, or may do so as soon as the link is established.
    pub(super) fn is_ready_or_connecting(&self) -> bool {
        self.status == Status::Unknown || self.open_process().is_some()
    }

    /// Returns the process that is up, unless it has stopped reading.
    fn open_process(&self) -> Option<Incarnation> {
        let Status::Up(process) = self.status else { return None };
        let has_stopped_reading = [self.stopped, self.closed].contains(&Some(process));
        (!has_stopped_reading).then_some(process)
    }

    /// Returns why a call should not wait for this peer, which has no reader. Returns `None` if the
    /// peer is merely away.
    pub(super) fn error_for(&self, pid: Pid, call: CallId) -> Option<NoAnswer> {
        if self.finished.is_some_and(|(_, serial)| call.serial <= serial) {
            return Some(NoAnswer::PeerGone { pid, diagnosis: None, may_have_run: false });
        }
        let is_closed =
            self.closed.map(Status::Up) == Some(self.status) && self.closed != self.stopped;
        let reason = ReturnReason::InboxClosed;
        is_closed.then_some(NoAnswer::Returned { pid, reason, may_have_run: false })
    }

    /// Returns whether a process other than this one is up.
    pub(super) fn has_replaced(&self, process: Incarnation) -> bool {
        matches!(self.status, Status::Up(current) if current != process)
    }
}

/// The calls that are [held or under way](super::call::State) at one peer.
#[derive(Default)]
pub(super) struct OpenQuestions {
    by_number: HashMap<u32, CallId, BuildHasherDefault<NumberHasher>>,
    pub(super) held: BTreeSet<Turn>,
    /// How many questions of sets are under way.
    under_way: usize,
    /// `None` until the first question.
    outbox: Option<Sender<Envelope>>,
    /// How many questions the outbox may hold.
    capacity: usize,
}

/// This server chooses the numbers of its questions itself, so a cheap hash is safe.
#[derive(Default)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash << 8 | u64::from(*byte));
    }

    fn finish(&self) -> u64 {
        self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
    }
}

/// A question for which its outbox has space.
#[must_use]
pub(super) struct Admitted {
    outbox: Sender<Envelope>,
    question: Envelope,
}

impl Admitted {
    pub(super) fn send(self) {
        // This fails only if the server is ending or has failed, which is about to end all calls.
        let _ = self.outbox.send(self.question);
    }
}

impl OpenQuestions {
    pub(super) fn call(&self, number: u32) -> Option<CallId> {
        self.by_number.get(&number).copied()
    }

    /// Returns the calls that are under way, oldest first.
    pub(super) fn calls(&self) -> Vec<CallId> {
        let mut calls: Vec<_> = self.by_number.values().copied().collect();
        calls.sort_unstable_by_key(|call| call.serial);
        calls
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty() && self.held.is_empty()
    }

    pub(super) fn open_outbox(&mut self, capacity: usize, open: impl FnOnce() -> Sender<Envelope>) {
        self.outbox.get_or_insert_with(open);
        // Nobody blocks in this outbox, so it needs space for at least one question.
        self.capacity = capacity.clamp(1, MAX_IN_OUTBOX);
    }

    /// Returns whether there is space to [`admit`](Self::admit) a call, and whether it would
    /// overtake none that is held.
    pub(super) fn is_next(&self, turn: Turn) -> bool {
        self.held.first().is_none_or(|first| turn <= *first) && self.has_space(turn)
    }

    pub(super) fn remove(&mut self, number: u32) {
        if self.by_number.remove(&number).is_some_and(|call| call.set != SetId::NONE) {
            self.under_way -= 1;
        }
    }

    /// Returns the first held call, if there is space for it now.
    pub(super) fn next_held(&self) -> Option<Turn> {
        self.held.first().copied().filter(|turn| self.has_space(*turn))
    }

    fn has_space(&self, turn: Turn) -> bool {
        let is_full = self.outbox.as_ref().is_some_and(|outbox| outbox.len() >= self.capacity);
        !is_full && (!turn.is_limited || self.under_way < MAX_UNDER_WAY)
    }

    pub(super) fn admit(
        &mut self,
        call: CallId,
        number: u32,
        question: Envelope,
    ) -> Option<Admitted> {
        self.by_number.insert(number, call);
        self.under_way += usize::from(call.set != SetId::NONE);
        Some(Admitted { outbox: self.outbox.clone()?, question })
    }
}
