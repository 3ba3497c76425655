//! Simulates one call of `Job::run`, which consists of a closure and its relay.

use std::collections::BTreeSet;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};
use fastrand::Rng;

use crate::id::Pid;
use crate::job::clock::JobClock;
use crate::job::error::JobFailure;
use crate::job::protocol::{ClosureResult, JobProtocol, JobSettings, STUCK_TIME};
use crate::job::relay::JobRelay;
use crate::job::sim::closure::{Closure, Message, State};
use crate::job::sim::relay_server::{ServerEnds, SimulatedRelayServer};
use crate::job::sim::scenario::{
    Fault, LONGEST_SCHEDULING_DELAY, Reading, Scenario, TIMEOUT, includes, up_to,
};
use crate::job::status::{JobManifest, JobOutcome, ProcessView};
use crate::time::Time;

pub(super) struct Process<'a> {
    scenario: &'a Scenario,
    pub(super) pid: Pid,
    pub(super) manifest: JobManifest,
    pub(super) fault: Option<Fault>,
    pub(super) started_at: Time,
    clock: JobClock,
    descheduled_until: Time,
    pub(super) relay: JobRelay<SimulatedRelayServer>,
    /// When the relay gets its next turn, unless a channel wakes it earlier.
    wakes_at: Time,
    beginning: Receiver<()>,
    result_sender: Sender<ClosureResult>,
    pub(super) closure: Closure<'a>,
    /// Whether the process has ever reached `JobStage::Working`, in which its view is final.
    pub(super) has_begun: bool,
    pub(super) has_called_closure: bool,
    has_returned: bool,
    /// The servers that have ever blocked this process by granting it no credit, at a moment when
    /// its closure was stuck. A stuck closure is blocked in `send`, and is not reading its inbox.
    pub(super) was_stuck_behind: BTreeSet<Pid>,
    /// The result of the simulated `Job::run`. `None` until that call has returned.
    pub(super) result: Option<JobOutcome>,
}

impl<'a> Process<'a> {
    pub(super) fn new(
        scenario: &'a Scenario,
        server_ends: ServerEnds,
        round: u32,
        fault: Option<Fault>,
        now: Time,
    ) -> Self {
        let ServerEnds { relay_server, mailbox, status_outboxes } = server_ends;
        let SimulatedRelayServer { pid, incarnation, .. } = relay_server;
        let server = scenario.server(pid);
        let run_id = scenario.has_run_ids.then(|| round.to_string());
        let mut manifest = JobManifest { servers: scenario.pids().collect(), run_id };
        if fault == Some(Fault::OtherOrder) {
            manifest.servers.reverse();
        }
        let settings = JobSettings {
            manifest: manifest.clone(),
            sources: server.sources.clone(),
            timeout: TIMEOUT,
            allows_unread: matches!(server.reading, Reading::AtMost(_)),
        };
        let protocol = JobProtocol::new(pid, incarnation, settings);
        let (relay, ends) = JobRelay::new(protocol, relay_server, mailbox, status_outboxes);
        Self {
            scenario,
            pid,
            manifest,
            fault,
            started_at: now,
            clock: JobClock::default(),
            descheduled_until: now,
            relay,
            wakes_at: now,
            beginning: ends.beginning,
            result_sender: ends.result,
            closure: Closure::new(pid, incarnation, scenario, fault, ends.mailbox),
            has_begun: false,
            has_called_closure: false,
            has_returned: false,
            was_stuck_behind: BTreeSet::new(),
            result: None,
        }
    }

    pub(super) fn protocol(&self) -> &JobProtocol {
        self.relay.protocol()
    }

    pub(super) fn view(&self) -> &ProcessView {
        self.protocol().roster().view()
    }

    /// Returns the messages that wait for the closure, oldest first.
    pub(super) fn unread(&self) -> Vec<Message> {
        let withheld = self.relay.withheld().map(Message::of);
        self.closure.readable.iter().copied().chain(withheld).collect()
    }

    /// Calls `JobRelay::turn` if a real relay thread would wake up at `now`, because a channel is
    /// ready or its wait has timed out. Returns whether a channel was ready.
    pub(super) fn step(&mut self, now: Time, random: &mut Rng) -> bool {
        if !self.has_returned {
            self.report_result();
        }
        if now < self.descheduled_until {
            return false;
        }
        if random.u8(..50) == 0 {
            self.descheduled_until = now + up_to(LONGEST_SCHEDULING_DELAY, random);
        }
        let mut wakeup = if random.bool() { self.relay.wake_for_envelope() } else { None };
        if wakeup.is_none() {
            wakeup = self.relay.wait(Duration::ZERO).unwrap();
        }
        let is_woken = wakeup.is_some();
        if !is_woken && now < self.wakes_at {
            return false;
        }

        let age = self.clock.read(now - self.started_at);
        let inbox_sender = self.relay.inbox_sender().cloned();
        self.relay.turn(wakeup, age);
        self.closure.inspect_inbox(inbox_sender);
        self.wakes_at = now + (self.relay.poll_timeout(age) - age);

        self.update_was_stuck_behind(now);
        self.has_begun |= self.protocol().is_running();
        self.has_called_closure |= self.beginning.try_recv().is_ok();
        self.closure.has_inbox_ended = self.relay.inbox_sender().is_none();
        self.result = self.protocol().poll_exit(age);
        is_woken
    }

    fn report_result(&mut self) {
        let failure = |reason: &str| JobFailure::new(self.pid, reason);
        let result = match self.closure.state {
            State::Running | State::Failing(_) | State::Crashed => return,
            State::Succeeded => ClosureResult::Success,
            State::Failed => {
                ClosureResult::Failure(failure(&format!("failed: disk full{:200}", "")))
            }
            State::OutOfMessages => {
                ClosureResult::RecvError(failure("failed: disconnected channel"))
            }
        };
        self.has_returned = true;
        self.result_sender.send(result).unwrap();
    }

    fn update_was_stuck_behind(&mut self, now: Time) {
        let mailbox_state = self.relay.mailbox_state();
        let Some(to) = mailbox_state.waiting_for else { return };
        let is_reading = self.closure.read_at.is_some_and(|read_at| now - read_at < STUCK_TIME);
        if is_reading || !mailbox_state.is_outbox_full || mailbox_state.unread == 0 {
            return;
        }
        for server in self.scenario.pids() {
            // If the waiting message goes to this server itself, assume that it lacked credit.
            // `may_send` no longer shows that: the relay has just had its turn, in which it noticed
            // that it was waiting for itself, and granted itself more credit.
            let lacked_credit = server == self.pid || !self.protocol().may_send(server.into());
            if includes(self.pid, to, server) && lacked_credit {
                self.was_stuck_behind.insert(server);
            }
        }
    }
}
