//! Runs the default stop of a service, and checks that it gives up neither early nor late.
//!
//! These bounds hold for any application. The tests in `long_stops.rs` have the exact times.

use crossbeam_channel::Receiver;

use super::application::Deadline;
use super::ending::LAST_FRAMES;
use super::state::Process;
use crate::service::watchdog::Work;
use crate::tests::sim::plan::{HEARTBEAT, NEVER, SLOW_PEER_TIMEOUT, TROUBLE_TIMEOUT};
use crate::tests::sim::supervisor::Supervisor;
use crate::time::Time;

pub(super) struct Supervision {
    supervisor: Supervisor,
    /// How many envelopes the inbox has held since `handled_at`.
    unhandled: usize,
    handled_at: Time,
    /// When each peer last acknowledged something new. Every delivery changes that.
    progressed_at: Vec<Time>,
    /// When the stop last had a reason to go on: the application ran, or one of those times
    /// changed.
    active_at: Time,
}

impl Process {
    /// Begins the default stop of a service, unless the server is already draining or ending.
    pub(crate) fn drain_as_service(&mut self, now: Time) {
        let Some(requests) = self.app.drainer.clone() else { return };
        if self.output.logic.as_ref().is_none_or(|output| output.ending().is_some())
            || self.app.ended.is_some()
        {
            return;
        }
        self.begin_drain(None, now);
        self.app.supervision = Some(Supervision {
            supervisor: Supervisor::new(requests, now),
            unhandled: usize::MAX,
            handled_at: now,
            progressed_at: Vec::new(),
            active_at: now,
        });
    }

    pub(super) fn supervisor_due(&self) -> Time {
        let supervision = self.app.supervision.as_ref().filter(|_| !self.has_ended());
        supervision.map_or(NEVER, |supervision| supervision.supervisor.due())
    }

    /// Lets the supervisor take a step. Call this after the threads have run.
    pub(super) fn supervise(&mut self, now: Time) {
        let (Some(supervision), Some(output)) = (&mut self.app.supervision, &self.output.logic)
        else {
            return;
        };
        let unhandled = self.app.inbox.as_ref().map_or(0, Receiver::len);
        if unhandled < supervision.unhandled {
            supervision.unhandled = unhandled;
            supervision.handled_at = now;
        }
        let has_ended = self.app.ended.is_some();
        let progressed_at = Vec::from_iter(output.links().map(|link| link.peer().progressed_at()));
        if !has_ended || progressed_at != supervision.progressed_at {
            supervision.progressed_at = progressed_at;
            supervision.active_at = now;
        }
        let idle_for = self.pauses.awake(supervision.active_at, now);
        let longest = SLOW_PEER_TIMEOUT + TROUBLE_TIMEOUT + HEARTBEAT * 10;
        assert!(idle_for < longest, "bounded shutdown: {} waits for ever", self.id);

        let work = Work { unhandled, is_handling: unhandled > 0, has_ended, ..Work::default() };
        let Some((cause, timeout)) = supervision.supervisor.poll(work, now) else { return };
        let waited = now - supervision.handled_at;
        let promised = if cause.contains("is up") { SLOW_PEER_TIMEOUT } else { TROUBLE_TIMEOUT };
        assert!(waited + HEARTBEAT / 4 >= promised, "{} gives up in {waited:?}: {cause}", self.id);
        let lacks_ack = output.links().any(|link| link.streams().has_unacknowledged());
        let has_evidence = has_ended || lacks_ack || self.app.asking.asked > 0;
        assert!(has_evidence, "{} gives up on its application: {cause}", self.id);

        let drain = self.app.drain.as_mut().expect("the server drains");
        drain.deadline = Some(Deadline { set_at: now, timeout });
        self.expect_end_within(timeout + LAST_FRAMES, now);
    }
}
