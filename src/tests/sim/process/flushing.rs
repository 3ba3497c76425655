//! Lets the application of a process flush, and checks the time and the result of each call.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use super::state::Process;
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::report::Loss;
use crate::server::flusher::PendingFlush;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::context::Context;
use crate::tests::sim::message::UNKNOWN_PID;
use crate::tests::sim::plan::{HEARTBEAT, PEER_TIMEOUT, pick, up_to};
use crate::tests::sim::runner::trace;
use crate::threads::flush::FlushError;
use crate::threads::output::Output;
use crate::time::Time;

/// How many threads of an application may flush at once.
const MAX_OPEN: usize = 4;

/// How much longer than its timeout a call may take, because the output thread needs to wake.
const SLACK: Duration = Duration::from_millis(1);

/// How many outboxes to one peer get a stream of their own.
const OWN_STREAMS: u32 = 5;

/// The flushes of an application.
#[derive(Default)]
pub(crate) struct Flushing {
    open: Vec<OpenFlush>,
    /// The results of the calls that have returned, in order.
    pub(crate) results: Vec<Result<(), FlushError>>,
    /// How many ordinary messages have come back as events, for each receiver and reason.
    returned: HashMap<(Pid, ReturnReason), u64>,
}

struct OpenFlush {
    call: PendingFlush,
    peer: Pid,
    /// How many envelopes the application had sent to the peer at the call.
    sent_at_call: usize,
    /// The same when the output thread took the request. The call may wait for these too.
    sent_at_start: Option<usize>,
    /// Whether the output thread has exited without an answer.
    is_after_exit: bool,
    times_out_at: Time,
    /// When the call must have returned. A pause of the process moves this time.
    return_by: Time,
}

impl Flushing {
    pub(super) fn note_returned(&mut self, peer: Pid, reason: ReturnReason) {
        *self.returned.entry((peer, reason)).or_default() += 1;
    }

    pub(super) fn note_pause(&mut self, pause: Duration) {
        for flush in &mut self.open {
            flush.return_by = flush.return_by.saturating_add(pause + SLACK);
        }
    }

    /// Call this between the last turn of the output thread and its exit.
    pub(super) fn note_exit(&mut self) {
        for flush in &mut self.open {
            flush.is_after_exit = !flush.call.is_ready();
        }
    }

    pub(super) fn check_deadlines(&self, now: Time) {
        for OpenFlush { peer, return_by, .. } in &self.open {
            assert!(now <= *return_by, "flush: the call for {peer} has missed its deadline");
        }
    }
}

impl Process {
    /// Sometimes begins a flush, unless `finish`, `shutdown` or a drop has consumed the server.
    pub(super) fn flush_at_random(&mut self, world: &mut Context<'_>) {
        let has_server = self.app.ended.is_none() || self.app.books.has_timed_out;
        let is_busy = self.app.flushing.open.len() >= MAX_OPEN;
        if !world.plan.flushes || world.healed || !has_server || is_busy || world.rng.bool() {
            return;
        }
        let peer = match world.rng.u32(..30) {
            0 => UNKNOWN_PID,
            1 => self.pid,
            _ => self.draw_peer(world),
        };
        let timeouts = [
            Duration::ZERO,
            up_to(world.rng, HEARTBEAT),
            up_to(world.rng, PEER_TIMEOUT * 2),
            Duration::MAX,
        ];
        self.flush(peer, pick(world.rng, &timeouts), world.now, world.audit);
    }

    /// Begins a call of `flush`, whose result will appear in [`Flushing::results`].
    pub(crate) fn flush(&mut self, peer: Pid, timeout: Duration, now: Time, audit: &Audit) {
        let times_out_at = now.saturating_add(timeout);
        self.app.flushing.open.push(OpenFlush {
            call: self.flusher.begin(peer, timeout),
            peer,
            sent_at_call: audit.sent(self.id, peer),
            sent_at_start: None,
            is_after_exit: self.has_ended(),
            times_out_at,
            return_by: times_out_at.saturating_add(SLACK),
        });
    }

    /// Checks the calls that have returned. Call this after each turn of the output thread.
    pub(super) fn check_flushes(&mut self, world: &mut Context<'_>) {
        let are_requests_taken = self.output.logic.as_ref().is_none_or(Output::has_taken_requests);
        for mut flush in std::mem::take(&mut self.app.flushing.open) {
            let sent = world.audit.sent(self.id, flush.peer);
            if are_requests_taken {
                flush.sent_at_start.get_or_insert(sent);
            }
            let Some(result) = flush.call.poll() else {
                assert!(!self.has_ended(), "flush: a call outlives {}", self.id);
                self.app.flushing.open.push(flush);
                continue;
            };
            trace(world.now, format_args!("{} has flushed {}: {result:?}", self.id, flush.peer));
            self.check_flush(&flush, &result, world);
            self.app.flushing.results.push(result);
        }
    }

    /// Checks the open calls of a server that has just ended, and a new one for each pid.
    pub(super) fn check_flushes_after_the_end(&mut self, world: &mut Context<'_>) {
        for pid in world.plan.pids() {
            self.flush(pid, Duration::MAX, world.now, world.audit);
        }
        self.check_flushes(world);
    }

    fn check_flush(
        &self,
        flush: &OpenFlush,
        result: &Result<(), FlushError>,
        world: &mut Context<'_>,
    ) {
        let peer = flush.peer;
        let said = format!("flush: {} for {peer}: {result:?}", self.id);
        let is_no_peer = *result == Err(FlushError::NoSuchPeer { pid: peer });
        assert_eq!(is_no_peer, !self.lists(peer), "{said}");
        if is_no_peer {
            return;
        }
        let losses = match result {
            Err(FlushError::Lost { losses, .. }) => losses.iter().copied().collect(),
            _ => HashSet::new(),
        };
        assert_eq!(losses, self.expected_losses(flush, world.audit), "{said}");
        match result {
            Ok(()) => {
                let receiver = self.receivers.get(&peer).copied();
                world.audit.confirm_flush(self.id, peer, flush.sent_at_call, receiver);
            }
            Err(FlushError::Lost { .. }) => assert!(!losses.is_empty(), "{said}"),
            Err(FlushError::TimedOut { diagnosis, .. }) => {
                assert!(world.now >= flush.times_out_at, "{said}, too early");
                assert!(self.has_reason_to_wait(flush, world.audit), "{said}, without a reason");
                assert_eq!(*diagnosis, self.diagnose(peer, world.audit), "{said}");
            }
            Err(_) => panic!("{said}"),
        }
    }

    /// Returns the losses that must fail the call.
    fn expected_losses(&self, flush: &OpenFlush, audit: &mut Audit) -> HashSet<Loss> {
        let peer = flush.peer;
        let mut losses = HashSet::new();
        for (&(receiver, reason), &count) in &self.app.flushing.returned {
            if receiver == peer {
                losses.insert(Loss::Returned { peer, count, reason });
            }
        }
        if self.app.books.has_timed_out {
            losses.insert(Loss::DrainTimedOut);
        }
        let count = audit.link(self.id, peer).ordinary_pending();
        if flush.is_after_exit && count > 0 {
            losses.insert(Loss::Unacknowledged { peer, count });
        }
        losses
    }

    /// Whether one of the call's messages is unacknowledged, or an outbox that it must pass waits.
    fn has_reason_to_wait(&self, flush: &OpenFlush, audit: &mut Audit) -> bool {
        assert!(!flush.is_after_exit, "flush: {} times out after its end", self.id);
        let mut output = self.output.logic.iter();
        // In a shared stream, the later messages of one outbox can overtake those of another.
        let may_share_streams = self.app.opened > OWN_STREAMS;
        // An ending queues whole outboxes at once. A real program cannot end its server during a
        // flush, which borrows it.
        let may_await_later = may_share_streams || self.app.ended.is_some();
        let awaited = flush.sent_at_start.filter(|_| !may_await_later).unwrap_or(usize::MAX);
        audit.link(self.id, flush.peer).has_ordinary_pending_among(awaited)
            || output.any(|output| output.has_waiting_envelopes_that_may_reach(flush.peer))
    }
}
