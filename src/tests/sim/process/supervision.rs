//! Runs the default stop of a service, and checks that it gives up neither early nor late.
//!
//! The bounds here are loose enough to hold for any application. The tests in `long_stops.rs` check
//! the exact times.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::application::Deadline;
use super::ending::LAST_FRAMES;
use super::state::Process;
use crate::id::Pid;
use crate::link::{LingerStage, OutgoingLink};
use crate::service::watchdog::{ApplicationState, GiveUpCause};
use crate::tests::sim::audit::Audit;
use crate::tests::sim::plan::{
    HEARTBEAT, NEVER, NO_PROGRESS_TIMEOUT, PEER_RESTART_TIME, SLOW_PEER_TIMEOUT,
};
use crate::tests::sim::supervisor::Supervisor;
use crate::threads::output::OutputThread;
use crate::time::Time;

pub(super) struct Supervision {
    supervisor: Supervisor,
    /// The fewest envelopes that the inbox has held since the stop began. `handled_at` is when this
    /// number last fell.
    unhandled: usize,
    handled_at: Time,
    /// When each peer last acknowledged something new, as of the supervisor's previous step. If any
    /// of these times has changed by the next step, the stop has made progress.
    progressed_at: Vec<Time>,
    /// When the stop last had a reason to go on: the application had not ended the server yet, a
    /// running peer lacked a message, or `progressed_at` changed.
    active_at: Time,
    /// The current `LingerStage` of each peer, and the time at which that stage began.
    stages: BTreeMap<Pid, (LingerStage, Time)>,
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
            supervisor: Supervisor::new(requests, None, now),
            unhandled: usize::MAX,
            handled_at: now,
            progressed_at: Vec::new(),
            active_at: now,
            stages: BTreeMap::new(),
        });
    }

    pub(super) fn supervisor_due(&self) -> Time {
        let supervision = self.app.supervision.as_ref().filter(|_| !self.has_ended());
        supervision.map_or(NEVER, |supervision| supervision.supervisor.due())
    }

    /// Lets the supervisor take a step. Call this after the threads have run.
    pub(super) fn supervise(&mut self, audit: &Audit, now: Time) {
        let own_time = self.own_time(now);
        let (Some(supervision), Some(output)) = (&mut self.app.supervision, &self.output.logic)
        else {
            return;
        };
        let unhandled = self.app.inbox.as_ref().map_or(0, Receiver::len);
        if unhandled < supervision.unhandled {
            supervision.unhandled = unhandled;
            supervision.handled_at = now;
        }
        let mut awaits_running_peer = false;
        for link in output.links() {
            let stage = link.peer().linger_stage(own_time);
            let known = supervision.stages.entry(link.ends().peer).or_insert((stage, now));
            if known.0 != stage {
                *known = (stage, now);
            }
            let is_running = stage == LingerStage::Present && !link.peer().has_begun_drain();
            awaits_running_peer |= is_running && link.streams().has_unacknowledged();
        }
        let has_ended = self.app.ended.is_some();
        let progressed_at = Vec::from_iter(output.links().map(|link| link.peer().progressed_at()));
        if !has_ended || awaits_running_peer || progressed_at != supervision.progressed_at {
            supervision.progressed_at = progressed_at;
            supervision.active_at = now;
        }
        let idle_for = self.suspensions.awake(supervision.active_at, now);
        let longest = SLOW_PEER_TIMEOUT + NO_PROGRESS_TIMEOUT + HEARTBEAT * 10;
        assert!(idle_for < longest, "bounded shutdown: {} waits for ever", self.id);

        let application = ApplicationState {
            unhandled,
            is_handling: unhandled > 0,
            has_ended,
            ..ApplicationState::default()
        };
        let Some((cause, timeout)) = supervision.supervisor.poll(application, now) else { return };
        let waited = now - supervision.handled_at;
        let is_in_time = waited + HEARTBEAT / 4 >= promised_wait(cause);
        assert!(is_in_time, "{} gives up in {waited:?}: {cause}", self.id);
        assert!(self.has_evidence(cause, audit, now), "{} wrongly claims that {cause}", self.id);

        let drain = self.app.drain.as_mut().expect("the server drains");
        drain.deadline = Some(Deadline { set_at: now, timeout });
        self.expect_end_within(timeout + LAST_FRAMES, now);
    }

    /// Returns whether the simulation's own records confirm `cause`, the watchdog's reason for
    /// giving up.
    fn has_evidence(&self, cause: GiveUpCause, audit: &Audit, now: Time) -> bool {
        let links = || self.output.logic.iter().flat_map(OutputThread::links);
        let lacks_message = |peer| {
            links().any(|link| link.ends().peer == peer && link.streams().has_unacknowledged())
        };
        match cause {
            GiveUpCause::StoppingPeer(peer) => {
                let process = &self.receivers[&peer];
                let endings = &audit.endings;
                let stops =
                    endings.draining.contains(process) || endings.shutting_down.contains(process);
                stops && lacks_message(peer)
            }
            GiveUpCause::AwayPeer(peer) => !self.is_steadily_up(peer, now) && lacks_message(peer),
            GiveUpCause::Goodbyes => {
                let matters =
                    |link: &OutgoingLink| link.streams().has_unacknowledged_worth_any_wait();
                self.app.ended.is_some() && !links().any(matters)
            }
            // These applications never fail, and their stops have no fixed timeout.
            GiveUpCause::FixedTimeout
            | GiveUpCause::CodeAfterFailure(_)
            | GiveUpCause::PeerAfterFailure(_) => false,
        }
    }

    fn is_steadily_up(&self, peer: Pid, now: Time) -> bool {
        let supervision = self.app.supervision.as_ref().expect("the service stops");
        let (stage, since) = supervision.stages[&peer];
        stage != LingerStage::Away
            && self.suspensions.surely_awake(since, now) > PEER_RESTART_TIME + HEARTBEAT
    }
}

fn promised_wait(cause: GiveUpCause) -> Duration {
    match cause {
        GiveUpCause::StoppingPeer(_) => SLOW_PEER_TIMEOUT,
        _ => NO_PROGRESS_TIMEOUT,
    }
}
