//! Simulates a *flow*, which is one thread of an application that sends to one peer. Measures how
//! long its messages wait.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::Sender;

use crate::id::Pid;
use crate::message::Envelope;
use crate::server::Results;
use crate::tests::sim::plan::NEVER;
use crate::tests::sim::server::Server;
use crate::time::Time;

/// Describes a sequence of equal messages from one server to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    pub(super) from: Pid,
    pub(super) to: Pid,
    pub(super) channel: Channel,
    /// The length of each message or question.
    pub(super) bytes: usize,
    /// The shortest time between two messages.
    pub(super) interval: Duration,
    /// How many messages may be unread, or how many calls may be open.
    pub(super) max_open: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Channel {
    Mailbox,
    /// An outbox of its own, as from `outbox_to`.
    Outbox,
    /// Calls, whose answers have this length.
    Asker {
        answer: usize,
    },
}

/// What the messages of a flow have experienced during a measurement. Those that are still on
/// their way at its end count with what they have experienced so far.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    /// The total length of the messages that were read, and of the answers that arrived.
    pub(super) bytes: usize,
    /// The longest time from sending a message until it was read, or until the call was answered.
    pub(super) longest_wait: Duration,
    /// The longest time in which a message was unread or a call unanswered, while the flow made no
    /// progress.
    pub(super) longest_standstill: Duration,
    /// The most envelopes of other flows that entered the inbox while one message was next in line
    /// in this flow. Unlike `longest_wait`, this number does not depend on how full the inbox
    /// already was.
    pub(super) most_overtakers: usize,
}

pub(super) struct Flow {
    pub(super) traffic: Traffic,
    /// The first byte of each message is the index of the flow.
    msg: Bytes,
    /// The outbox that the flow sends through. `None` if the flow makes calls, or has stopped.
    outbox: Option<Sender<Envelope>>,
    calls: VecDeque<Results<()>>,
    /// When the next message may be sent.
    next_at: Time,
    /// The send times of the unread messages, or of the open calls.
    open: VecDeque<Time>,
    /// For each unread message, how many envelopes had entered the inbox when it was sent.
    unread: VecDeque<usize>,
    measured_since: Time,
    /// When a message was last read or a call answered.
    progressed_at: Option<Time>,
    /// The position of this flow's last read message among all envelopes that have entered the
    /// inbox, counted from 1. A new measurement moves it up to the inbox's newest envelope.
    last_position: usize,
    outcome: Outcome,
}

impl Traffic {
    /// Sends as fast as the outbox allows, or keeps eight calls open.
    pub(super) fn flood(from: Pid, to: Pid, channel: Channel, bytes: usize) -> Self {
        let max_open = if matches!(channel, Channel::Asker { .. }) { 8 } else { usize::MAX };
        Self { from, to, channel, bytes, interval: Duration::ZERO, max_open }
    }

    /// Sends a message after each `interval`, as long as the outbox has space.
    pub(super) fn paced(
        from: Pid,
        to: Pid,
        channel: Channel,
        bytes: usize,
        interval: Duration,
    ) -> Self {
        Self { from, to, channel, bytes, interval, max_open: usize::MAX }
    }

    /// Sends a small message every 100 ms, if the one before has been read or answered.
    pub(super) fn light(from: Pid, to: Pid, channel: Channel) -> Self {
        Self { max_open: 1, ..Self::paced(from, to, channel, 16, Duration::from_millis(100)) }
    }

    /// Sends one small message.
    pub(super) fn once(from: Pid, to: Pid, channel: Channel) -> Self {
        Self::paced(from, to, channel, 16, NEVER.since_start())
    }

    pub(super) fn is_flood(self) -> bool {
        self.interval.is_zero()
    }
}

impl Flow {
    pub(super) fn new(index: usize, traffic: Traffic, sender: &Server, now: Time) -> Self {
        let outbox = match traffic.channel {
            Channel::Mailbox => Some(sender.mailbox.outbox.clone()),
            Channel::Outbox => Some(sender.outbox_to(traffic.to)),
            Channel::Asker { .. } => None,
        };
        Self {
            traffic,
            msg: Bytes::from(vec![u8::try_from(index).unwrap(); traffic.bytes]),
            outbox,
            calls: VecDeque::new(),
            next_at: now,
            open: VecDeque::new(),
            unread: VecDeque::new(),
            measured_since: now,
            progressed_at: None,
            last_position: 0,
            outcome: Outcome::default(),
        }
    }

    /// Returns when the flow sends next, unless it has to wait for the servers.
    pub(super) fn due(&self) -> Time {
        let is_blocked = self.outbox.as_ref().is_some_and(Sender::is_full);
        if is_blocked || self.open.len() >= self.traffic.max_open { NEVER } else { self.next_at }
    }

    pub(super) fn has_progressed(&self) -> bool {
        self.progressed_at.is_some()
    }

    /// Returns whether a message is unread, or a call unanswered.
    pub(super) fn is_open(&self) -> bool {
        !self.open.is_empty()
    }

    pub(super) fn send_at(&mut self, time: Time) {
        self.next_at = time;
    }

    /// Sends nothing more, and drops the outbox.
    pub(super) fn stop(&mut self) {
        self.next_at = NEVER;
        self.outbox = None;
    }

    /// Collects the answers that have arrived, and sends the messages that are due.
    pub(super) fn run(&mut self, sender: &Server, receiver: &Server, now: Time) {
        while let Some(call) = self.calls.front() {
            let Ok(((), answer)) = call.try_recv() else { break };
            self.calls.pop_front();
            self.complete(answer.unwrap().msg.len(), now);
        }
        while self.due() <= now {
            self.send(sender);
            self.next_at = now + self.traffic.interval;
            self.open.push_back(now);
            self.unread.push_back(receiver.entered());
        }
    }

    fn send(&mut self, sender: &Server) {
        let msg = self.msg.clone();
        if let Some(outbox) = &self.outbox {
            outbox.try_send(Envelope::to(self.traffic.to, msg)).unwrap();
            return;
        }
        self.calls.push_back(sender.call(&[self.traffic.to], msg));
    }

    /// Records that the receiver has just read the next message. Answers it if it is a question.
    pub(super) fn handle_read(&mut self, envelope: &Envelope, receiver: &Server, now: Time) {
        self.record_overtakers(receiver.taken - 1);
        self.unread.pop_front();
        self.last_position = self.last_position.max(receiver.taken);
        if let Channel::Asker { answer } = self.traffic.channel {
            self.outcome.bytes += envelope.msg.len();
            let asker = receiver.asker.as_ref().unwrap();
            asker.answer(envelope, vec![0; answer]).unwrap();
        } else {
            self.complete(envelope.msg.len(), now);
        }
    }

    fn complete(&mut self, bytes: usize, now: Time) {
        self.record_wait(now);
        self.open.pop_front();
        self.progressed_at = Some(now);
        self.outcome.bytes += bytes;
    }

    /// Records that the oldest open message has waited until now.
    fn record_wait(&mut self, now: Time) {
        let Some(&sent_at) = self.open.front() else { return };
        let wait = now - sent_at.max(self.measured_since);
        let standstill = wait.min(now - self.progressed_at.unwrap_or(Time::START));
        self.outcome.longest_wait = self.outcome.longest_wait.max(wait);
        self.outcome.longest_standstill = self.outcome.longest_standstill.max(standstill);
    }

    /// Updates `most_overtakers` for this flow's oldest unread message. At least `ahead` envelopes
    /// precede that message in the inbox. They count as overtakers only if they entered after the
    /// message was sent, and after the flow's previous message.
    fn record_overtakers(&mut self, ahead: usize) {
        let Some(&entered) = self.unread.front() else { return };
        let overtakers = ahead.saturating_sub(entered.max(self.last_position));
        self.outcome.most_overtakers = self.outcome.most_overtakers.max(overtakers);
    }

    /// Begins a measurement, and forgets what has happened before.
    pub(super) fn begin_measurement(&mut self, receiver: &Server, now: Time) {
        self.measured_since = now;
        self.last_position = receiver.entered();
        self.outcome = Outcome::default();
    }

    pub(super) fn end_measurement(&mut self, receiver: &Server, now: Time) -> Outcome {
        self.record_wait(now);
        self.record_overtakers(receiver.taken);
        self.outcome
    }
}
