//! One call of `Job::run`: a protocol, its closure, and a relay between them and the network.

use std::time::Duration;

use fastrand::Rng;

use crate::id::{Incarnation, Pid};
use crate::job::error::Failure;
use crate::job::protocol::{Channels, Protocol};
use crate::job::sim::closure::{Closure, Message, State};
use crate::job::sim::network::{Event, Network, Packet};
use crate::job::sim::scenario::{Fault, LONGEST_PAUSE, Scenario, TIMEOUT, includes, up_to};
use crate::job::status::{Outcome, Plan, View};

pub(super) struct Process<'a> {
    scenario: &'a Scenario,
    pub(super) pid: Pid,
    pub(super) plan: Plan,
    pub(super) fault: Option<Fault>,
    started_at: Duration,
    paused_until: Duration,
    pub(super) protocol: Protocol,
    pub(super) closure: Closure<'a>,
    /// The view that it has announced last.
    pub(super) view: View,
    pub(super) has_begun: bool,
    /// The message that waits for credit.
    next: Option<Message>,
    has_lost_a_message: bool,
    /// Whether its full outbox has ever waited for a server on a cycle with it.
    pub(super) has_waited_for_cycle: bool,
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
        let mut plan = Plan { servers: scenario.pids().collect(), run_id };
        if fault == Some(Fault::OtherOrder) {
            plan.servers.reverse();
        }
        Self {
            scenario,
            pid,
            protocol: Protocol::new(
                pid,
                incarnation,
                plan.clone(),
                server.sources.clone(),
                TIMEOUT,
            ),
            plan,
            fault,
            started_at: now,
            paused_until: now,
            closure: Closure::new(pid, incarnation, server, fault),
            view: View::from([(pid, incarnation)]),
            has_begun: false,
            next: None,
            has_lost_a_message: false,
            has_waited_for_cycle: false,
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
        let age = now - self.started_at;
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
                Packet::Status(status) => self.protocol.handle_status(from, status),
            }
        }
        match self.closure.state {
            State::Succeeded => self.protocol.handle_return(Ok(()), age),
            State::Failed => {
                let failure = Failure::new(self.pid, "failed: disk full");
                self.protocol.handle_return(Err(failure), age);
            }
            State::Running | State::Failing(_) | State::Crashed => {}
        }
        self.send_messages(network, now, random);

        let channels = Channels {
            unread: self.closure.inbox.len(),
            waiting_for: self.next.map(|message| message.to),
            is_outbox_full: self.closure.is_outbox_full(),
        };
        self.note_waiting(channels);
        self.protocol.advance(channels, age);
        for (peer, status) in self.protocol.poll_statuses() {
            if random.u8(..20) == 0 && self.has_begun {
                self.protocol.handle_unsent_status(peer);
                continue;
            }
            self.view.clone_from(&status.view);
            network.send(self.pid, peer, Packet::Status(status), now, random);
            is_busy = true;
        }

        self.has_begun |= self.protocol.is_running();
        self.closure.has_inbox_ended = self.protocol.has_inbox_ended();
        if self.protocol.outcome().is_some() {
            self.closure.is_cut_off = true;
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
        }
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
        let age = now - self.started_at;
        if self.closure.has_dropped_outbox {
            self.protocol.handle_outbox_end(age);
        } else {
            self.protocol.handle_empty_outbox(age);
        }
    }

    fn note_waiting(&mut self, channels: Channels) {
        let Some(to) = channels.waiting_for else { return };
        if channels.is_outbox_full && !self.has_waited_for_cycle {
            self.has_waited_for_cycle = self.scenario.pids().any(|server| {
                includes(self.pid, to, server)
                    && !self.protocol.may_send(server.into())
                    && self.scenario.share_a_cycle(self.pid, server)
            });
        }
    }
}
