//! Simulates the closure passed to `Job::run`, as a state machine that owns an outbox and an inbox.

use std::collections::VecDeque;
use std::sync::LazyLock;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TrySendError};
use fastrand::Rng;

use crate::id::{Incarnation, Pid};
use crate::job::sim::scenario::{Fault, LARGEST_MESSAGE, Reading, Scenario, Server, Style};
use crate::message::{Envelope, Recipient};
use crate::server::Mailbox;
use crate::time::Time;

/// A shared buffer of zeros. Every message is a slice of it, so that large messages need no
/// allocation.
static CONTENT: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; LARGEST_MESSAGE]);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Message {
    pub(super) from: Pid,
    pub(super) process: Incarnation,
    /// The index of this message among all messages of the sending process.
    pub(super) number: usize,
    pub(super) to: Recipient,
    pub(super) size: usize,
}

impl Message {
    pub(super) fn of(envelope: &Envelope) -> Self {
        Self {
            from: envelope.from,
            process: envelope.incarnation,
            number: envelope.msg_id as usize,
            to: envelope.to,
            size: envelope.msg.len(),
        }
    }

    fn to_envelope(self) -> Envelope {
        let content = Bytes::from_static(&CONTENT[..self.size]);
        Envelope { to: self.to, ..Envelope::broadcast(content).with_id(self.number as i64) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    Running,
    /// The closure has dropped its outbox and is cleaning up. It will return an error at the given
    /// time.
    Failing(Time),
    Failed,
    /// The closure has failed with a `RecvError`.
    OutOfMessages,
    Succeeded,
    Crashed,
}

pub(super) struct Closure<'a> {
    server: &'a Server,
    fault: Option<Fault>,
    pub(super) state: State,
    steps: u32,
    /// All messages that the closure plans to send.
    pub(super) messages: Vec<Message>,
    /// How many of `messages` the closure has put into the outbox.
    submitted: usize,
    /// How many messages the closure receives in a run without faults.
    expected: usize,
    pub(super) read: Vec<Message>,
    /// When the closure last read a message.
    pub(super) read_at: Option<Time>,

    outbox: Option<Sender<Envelope>>,
    /// Whether the closure still held its outbox when it failed.
    pub(super) has_failed_with_outbox: bool,
    inbox: Receiver<Envelope>,
    /// A copy of the messages in the inbox, for the checks.
    pub(super) readable: VecDeque<Message>,
    /// Whether the relay has dropped the sender of the inbox.
    pub(super) has_inbox_ended: bool,
    /// The most messages that `inbox` has ever held at once.
    pub(super) fullest_inbox: usize,
}

impl<'a> Closure<'a> {
    pub(super) fn new(
        from: Pid,
        process: Incarnation,
        scenario: &'a Scenario,
        fault: Option<Fault>,
        mailbox: Mailbox,
    ) -> Self {
        let server = scenario.server(from);
        let mut planned = server.messages.clone();
        if let Some(Fault::Misaddressed(to)) = fault {
            planned.insert(planned.len() / 2, (Recipient::Peer(to), 1));
        }
        let message = |(number, (to, size))| Message { from, process, number, to, size };
        Self {
            server,
            fault,
            state: State::Running,
            steps: 0,
            messages: planned.into_iter().enumerate().map(message).collect(),
            submitted: 0,
            expected: scenario.messages_for(from),
            read: Vec::new(),
            read_at: None,
            outbox: Some(mailbox.outbox),
            has_failed_with_outbox: false,
            inbox: mailbox.inbox,
            readable: VecDeque::new(),
            has_inbox_ended: false,
            fullest_inbox: 0,
        }
    }

    pub(super) fn has_dropped_outbox(&self) -> bool {
        self.outbox.is_none()
    }

    fn is_outbox_full(&self) -> bool {
        self.outbox.as_ref().is_some_and(Sender::is_full)
    }

    /// Updates `readable` after a turn of the relay. A channel does not show its contents, so this
    /// method takes all messages out of the inbox, and puts them back through `sender`. If the
    /// inbox is closed, `sender` is `None`, and `readable` stays as it is.
    pub(super) fn inspect_inbox(&mut self, sender: Option<Sender<Envelope>>) {
        // The relay must never take a message back out of the inbox. A real closure reads during
        // the relay's turn, so it could get the following message, and would see a gap.
        assert!(self.inbox.len() >= self.readable.len(), "the relay makes a gap in the inbox");
        let Some(sender) = sender.filter(|_| self.inbox.len() > self.readable.len()) else {
            return;
        };
        self.readable.clear();
        for envelope in self.inbox.iter().take(self.inbox.len()) {
            self.readable.push_back(Message::of(&envelope));
            sender.send(envelope).unwrap();
        }
        self.fullest_inbox = self.fullest_inbox.max(self.readable.len());
    }

    /// Runs a random number of steps, up to the server's `speed`. Returns whether the closure has
    /// sent or read a message.
    pub(super) fn run(&mut self, now: Time, random: &mut Rng) -> bool {
        let before = self.steps;
        for _ in 0..random.usize(1..=self.server.speed) {
            match self.state {
                State::Running => self.step(now, random),
                State::Failing(until) if now >= until => self.state = State::Failed,
                _ => break,
            }
        }
        self.steps > before
    }

    fn step(&mut self, now: Time, random: &mut Rng) {
        let has_read_all = self.has_inbox_ended && self.inbox.is_empty();
        let wanted = self.wanted();
        let wants_more = wanted.is_none_or(|wanted| self.read.len() < wanted);
        let is_reading = wants_more && !has_read_all;
        let is_short = has_read_all && self.read.len() < self.expected;
        if is_short && self.server.style == Style::Forward && self.fault.is_none() {
            self.messages.truncate(self.submitted);
        }
        let has_sent_all = self.submitted == self.messages.len();
        let keeps_outbox = self.fault == Some(Fault::KeepsOutbox);
        let is_complete = has_sent_all && !is_reading;
        let is_due = |steps| self.steps >= steps || is_complete;
        match self.fault {
            Some(Fault::Crash(steps)) if is_due(steps) => return self.state = State::Crashed,
            Some(Fault::Error(steps, cleanup)) if is_due(steps) => return self.fail(now + cleanup),
            _ => {}
        }

        let counts =
            self.server.reading == Reading::Counting || self.fault == Some(Fault::Miscounts);
        if counts && wants_more && has_read_all {
            self.drop_outbox_in_error();
            return self.state = State::OutOfMessages;
        }

        if has_sent_all && !keeps_outbox && (self.server.style != Style::Forward || !is_reading) {
            self.outbox = None;
        }
        let prefers_sending = match self.server.style {
            Style::SendFirst => true,
            Style::Threads => self.inbox.is_empty() || !self.is_outbox_full() && random.bool(),
            Style::Forward => self.submitted < self.read.len(),
        };
        if is_complete {
            self.state = State::Succeeded;
        } else if !has_sent_all && (prefers_sending || !is_reading) {
            self.send(now);
        } else {
            self.receive(now);
        }
    }

    /// Returns how many messages the closure wants to read, or `None` if it reads until the inbox
    /// ends.
    fn wanted(&self) -> Option<usize> {
        match (self.fault, self.server.reading) {
            (Some(Fault::NeverReads), _) => Some(0),
            (Some(Fault::Miscounts), _) => Some(self.expected + 1),
            (_, Reading::Counting) => Some(self.expected),
            (_, Reading::AtMost(count)) => Some(count),
            (_, Reading::ToTheEnd) => None,
        }
    }

    fn receive(&mut self, now: Time) {
        if self.read_at.is_some_and(|read_at| now < read_at + self.server.read_time) {
            return;
        }
        if let Ok(envelope) = self.inbox.try_recv() {
            self.readable.pop_front();
            self.read.push(Message::of(&envelope));
            self.read_at = Some(now);
            self.steps += 1;
        }
    }

    fn send(&mut self, now: Time) {
        let outbox = self.outbox.as_ref().unwrap();
        match outbox.try_send(self.messages[self.submitted].to_envelope()) {
            Ok(()) => {
                self.submitted += 1;
                self.steps += 1;
            }
            Err(TrySendError::Full(_)) => {}
            Err(TrySendError::Disconnected(_)) => self.fail(now),
        }
    }

    fn fail(&mut self, returns_at: Time) {
        self.drop_outbox_in_error();
        self.state = State::Failing(returns_at);
    }

    fn drop_outbox_in_error(&mut self) {
        self.has_failed_with_outbox = !self.has_dropped_outbox();
        self.outbox = None;
    }
}
