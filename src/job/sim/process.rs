//! One call of `Job::run`: a protocol, its closure, and a relay between them and the network.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

use crate::id::{Incarnation, Pid};
use crate::job::clock::Clock;
use crate::job::error::Failure;
use crate::job::protocol::{Channels, Protocol, Return, STUCK_TIME, Settings};
use crate::job::sim::closure::{Closure, Message, State};
use crate::job::sim::network::{Event, Network, Packet};
use crate::job::sim::scenario::{
    Fault, LONGEST_PAUSE, Reading, Scenario, TIMEOUT, includes, up_to,
};
use crate::job::status::{Control, Manifest, Outcome, View};

pub(super) struct Process<'a> {
    scenario: &'a Scenario,
    pub(super) pid: Pid,
    pub(super) manifest: Manifest,
    pub(super) fault: Option<Fault>,
    pub(super) started_at: Duration,
    clock: Clock,
    paused_until: Duration,
    pub(super) protocol: Protocol,
    pub(super) closure: Closure<'a>,
    /// The view that it has announced last.
    pub(super) view: View,
    /// Whether its view is final.
    pub(super) has_begun: bool,
    pub(super) has_called_closure: bool,
    has_returned: bool,
    /// The message that waits for credit.
    next: Option<Message>,
    has_lost_a_message: bool,
    /// The servers whose credit it has ever waited for, while its closure was stuck in `send`.
    pub(super) was_stuck_behind: BTreeSet<Pid>,
    /// What `run` has returned.
    pub(super) result: Option<Outcome>,
}

impl<'a> Process<'a> {
    pub(super) fn new(
        scenario: &'a Scenario,
        pid: Pid,
        incarnation: Incarnation,
        round: u32,
        fault: Option<Fault>,
        now: Duration,
    ) -> Self {
        let server = scenario.server(pid);
        let run_id = scenario.has_run_ids.then(|| round.to_string());
        let mut manifest = Manifest { servers: scenario.pids().collect(), run_id };
        if fault == Some(Fault::OtherOrder) {
            manifest.servers.reverse();
        }
        let settings = Settings {
            manifest: manifest.clone(),
            sources: server.sources.clone(),
            timeout: TIMEOUT,
            allows_unread: matches!(server.reading, Reading::AtMost(_)),
        };
        Self {
            scenario,
            pid,
            protocol: Protocol::new(pid, incarnation, settings),
            manifest,
            fault,
            started_at: now,
            clock: Clock::default(),
            paused_until: now,
            closure: Closure::new(pid, incarnation, scenario, fault),
            view: View::from([(pid, incarnation)]),
            has_begun: false,
            has_called_closure: false,
            has_returned: false,
            next: None,
            has_lost_a_message: false,
            was_stuck_behind: BTreeSet::new(),
            result: None,
        }
    }

    /// Takes the steps of `Relay::turn`. Returns whether anything has arrived or left.
    pub(super) fn turn(
        &mut self,
        network: &mut Network<'_>,
        now: Duration,
        random: &mut Rng,
    ) -> bool {
        if now < self.paused_until {
            return false;
        }
        if random.u8(..50) == 0 {
            self.paused_until = now + up_to(LONGEST_PAUSE, random);
        }
        let age = self.clock.read(now - self.started_at);
        let server = network.server(self.pid);
        let mut is_busy = !server.inbox.is_empty();
        // Events may arrive just after the relay has looked for them.
        while random.u8(..4) > 0 {
            let Some(event) = server.events.pop_front() else { break };
            self.handle_event(event, age);
        }
        for (from, packet) in server.inbox.drain(..) {
            match packet {
                Packet::Message(message) => self.receive(message),
                Packet::Control(process, control) => {
                    self.protocol.handle_control(from, process, control);
                }
            }
        }
        if !self.has_returned {
            self.collect_result(age);
        }
        self.send_messages(network, now, random);
        if self.closure.has_dropped_outbox && self.next.is_none() {
            self.protocol.handle_outbox_end(age);
        }

        let channels = Channels {
            unread: self.closure.inbox.len(),
            waiting_for: self.next.map(|message| message.to),
            is_outbox_full: self.closure.is_outbox_full(),
        };
        self.note_waiting(channels, now);
        self.protocol.advance(channels, age);
        for (peer, control) in self.protocol.poll_controls() {
            if random.u8(..20) == 0 && self.has_begun {
                self.protocol.handle_unsent(peer, &control);
                continue;
            }
            self.send_control(peer, control, network, now, random);
            is_busy = true;
        }

        self.has_begun |= self.protocol.is_running();
        self.closure.has_inbox_ended = self.protocol.has_inbox_ended();
        self.has_called_closure |= self.protocol.may_call_closure();
        self.closure.is_cut_off = self.protocol.outcome().is_some();
        if self.protocol.discards_inbox() {
            self.closure.inbox.clear();
        }
        self.result = self.protocol.poll_exit(age);
        is_busy
    }

    fn handle_event(&mut self, event: Event, age: Duration) {
        match event {
            Event::Up(peer, incarnation) => self.protocol.handle_up(peer, incarnation),
            Event::Away(peer) => self.protocol.handle_away(peer, "down".to_owned(), age),
            Event::Refusals(peer, time) => self.protocol.handle_refusals(peer, time),
            Event::Left(peer) => self.protocol.handle_left(peer, "stopped".to_owned()),
            Event::TooLarge => self.protocol.fail(Failure::new(self.pid, "too large"), age),
            Event::Oversized(peer, status, excess) => {
                self.protocol.handle_oversized_status(peer, &status, excess, age);
            }
        }
    }

    fn collect_result(&mut self, age: Duration) {
        let failure = |reason: &str| Failure::new(self.pid, reason);
        let result = match self.closure.state {
            State::Running | State::Failing(_) | State::Crashed => return,
            State::Succeeded if self.closure.has_dropped_outbox => Return::Success,
            State::Succeeded => Return::Failure(failure("has an outbox that outlives its closure")),
            State::Failed => Return::Failure(failure(&format!("failed: disk full{:200}", ""))),
            State::OutOfMessages => Return::RecvError(failure("failed: disconnected channel")),
        };
        self.has_returned = true;
        self.protocol.handle_return(result, age);
    }

    fn send_control(
        &mut self,
        peer: Pid,
        control: Control,
        network: &mut Network<'_>,
        now: Duration,
        random: &mut Rng,
    ) {
        if let Control::Status(status) = &control {
            self.view.clone_from(&status.view);
            let excess = match &status.outcome {
                Some(Err(failure)) => failure.reason_len().saturating_sub(self.scenario.max_reason),
                _ => 0,
            };
            if excess > 0 {
                let event = Event::Oversized(peer, status.clone(), excess);
                return network.server(self.pid).events.push_back(event);
            }
        }
        let packet = Packet::Control(self.view[&self.pid], control);
        network.send(self.pid, peer, packet, now, random);
    }

    fn receive(&mut self, message: Message) {
        if self.protocol.handle_message(message.from, message.process, message.size) {
            assert!(!self.closure.has_inbox_ended, "{message:?} follows the end of the inbox");
            self.closure.inbox.push_back(message);
        }
    }

    fn send_messages(&mut self, network: &mut Network<'_>, now: Duration, random: &mut Rng) {
        while let Some(message) = self.next.take().or_else(|| self.closure.outbox.pop_front()) {
            if !self.protocol.may_send(message.to) {
                self.next = Some(message);
                return;
            }
            self.protocol.handle_sent(message.to, message.size);
            for server in self.scenario.pids().filter(|&to| includes(message.from, message.to, to))
            {
                if server == self.pid {
                    self.receive(message);
                } else if self.fault == Some(Fault::TooLarge) && !self.has_lost_a_message {
                    self.has_lost_a_message = true;
                    network.server(self.pid).events.push_back(Event::TooLarge);
                } else {
                    network.send(self.pid, server, Packet::Message(message), now, random);
                }
            }
        }
    }

    fn note_waiting(&mut self, channels: Channels, now: Duration) {
        let Some(to) = channels.waiting_for else { return };
        let is_reading = self.closure.read_at.is_some_and(|read_at| now - read_at < STUCK_TIME);
        if is_reading || !channels.is_outbox_full || channels.unread == 0 {
            return;
        }
        for server in self.scenario.pids() {
            if includes(self.pid, to, server) && !self.protocol.may_send(server.into()) {
                self.was_stuck_behind.insert(server);
            }
        }
    }
}
