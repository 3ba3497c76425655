//! The application of a process, which holds its channels.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError};

use super::asking::Asking;
use super::books::Books;
use super::flushing::Flushing;
use super::recipe::Program;
use super::steady::Source;
use super::supervision::Supervision;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Mailbox;
use crate::tests::sim::message::QuestionId;
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::stop::ending::Ending;
use crate::time::Time;

/// The channels of an application, and its behaviour.
#[derive(Default)]
pub(crate) struct Application {
    pub(crate) outbox: Option<Sender<Envelope>>,
    /// The additional outboxes.
    pub(super) extra_outboxes: Vec<ExtraOutbox>,
    /// How many additional outboxes were opened.
    pub(super) opened: u32,
    /// The sources of steady traffic, which keep sending after the faults have ended.
    pub(super) sources: Vec<Source>,
    pub(crate) asking: Asking,
    pub(crate) flushing: Flushing,
    /// The last process of each peer that an envelope came from.
    pub(super) incarnations: BTreeMap<Pid, Incarnation>,
    pub(crate) inbox: Option<Receiver<Envelope>>,
    pub(super) stop: Option<Sender<OutputRequest>>,
    /// The channel for the drain request. It stands for a `Drainer`, and so still works after the
    /// application has ended the server.
    pub(super) drainer: Option<Sender<OutputRequest>>,
    /// Disconnects when the call of `drain` returns.
    pub(super) drain_completion: Option<Receiver<()>>,
    pub(super) books: Books,
    /// An envelope that the application has yet to put into the outbox, usually because the outbox
    /// was full.
    pub(super) unsent: Option<Envelope>,
    /// How many envelopes the application wrote.
    pub(super) written: u64,
    /// How many envelopes the application read.
    pub(super) taken: usize,
    /// How and when the application has ended the server, other than by dropping its outboxes.
    pub(super) ended: Option<(Ending, Time)>,
    pub(super) drain: Option<Draining>,
    pub(super) supervision: Option<Supervision>,
    /// Whether the service has stopped creating work and calls of its own.
    pub(crate) is_quiet: bool,
    /// What the worker of a service is doing.
    pub(super) task: Option<Task>,
    /// The finite program that the application runs. Without one, it acts at random.
    pub(crate) program: Option<Program>,
    /// Until when the application sends whenever there is space.
    pub(crate) floods_until: Time,
    /// When the application uses its channels next.
    pub(crate) busy_until: Time,
    /// Whether the application reads everything immediately.
    pub(super) reads_all: bool,
    /// Whether the application never reads its inbox again.
    pub(super) ignores_inbox: bool,
    /// Whether the application dropped an inbox that was not empty.
    pub(super) dropped_unread: bool,
    /// Whether the application sends everything with `or_return`.
    pub(crate) never_waits: bool,
    /// How many envelopes the application still writes after the faults.
    pub(crate) extra_writes: usize,
}

/// A call of `drain`.
#[derive(Clone, Copy)]
pub(super) struct Draining {
    pub(super) called_at: Time,
    /// For this long after the drain has begun, a remote procedure call must keep waiting for a
    /// peer that is away. Afterwards, it may fail with `PeerGone`.
    pub(super) lingers_for: Duration,
    /// The deadline of the drain. The default stop of a service has none until its supervisor gives
    /// up.
    pub(super) deadline: Option<Deadline>,
    /// Whether `drain` was called before the output thread began to end. The drain then holds a
    /// placeholder outbox, which keeps the server from finishing.
    pub(super) holds_outbox: bool,
    /// Whether `drain` was called before the application ended the server.
    pub(super) precedes_ending: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub(super) set_at: Time,
    pub(super) timeout: Duration,
}

/// The next step in handling an envelope, for which the worker of a service may have to wait.
pub(super) enum Task {
    /// The worker sends the piece of work with this number to the next service.
    Forward(u64),
    /// The worker answers a question, as soon as its own `nested` call has returned.
    Answer { question: Envelope, nested: Option<QuestionId> },
}

/// An outbox that sends to one peer.
pub(super) struct ExtraOutbox {
    pub(super) peer: Pid,
    /// The number that identifies this outbox in the audit.
    pub(super) id: u32,
    pub(super) sender: Sender<Envelope>,
}

impl Application {
    pub(super) fn new(mailbox: Mailbox, stop: Sender<OutputRequest>, now: Time) -> Self {
        Self {
            outbox: Some(mailbox.outbox),
            inbox: Some(mailbox.inbox),
            drainer: Some(stop.clone()),
            stop: Some(stop),
            busy_until: now,
            ..Self::default()
        }
    }

    /// The outbox of the mailbox, unless it is dropped or an envelope waits for space in it.
    pub(super) fn free_outbox(&self) -> Option<&Sender<Envelope>> {
        if self.unsent.is_some() { None } else { self.outbox.as_ref() }
    }

    /// Whether the application holds an outbox of any kind.
    pub(super) fn has_outbox(&self) -> bool {
        self.drain.is_some_and(|drain| drain.holds_outbox)
            || self.outbox.is_some()
            || !self.extra_outboxes.is_empty()
            || self.asking.holds_outbox()
    }

    pub(super) fn has_drain_returned(&self) -> bool {
        let Some(completion) = &self.drain_completion else { return false };
        completion.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Whether a `for` loop over the inbox would have ended.
    pub(super) fn has_read_to_the_end(&self) -> bool {
        let Some(inbox) = &self.inbox else { return true };
        inbox.is_empty() && inbox.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Returns how many envelopes have entered the inbox, plus how many answers have arrived.
    pub(crate) fn entered(&self) -> usize {
        self.taken + self.asking.answers + self.inbox.as_ref().map_or(0, Receiver::len)
    }

    /// Ends the application's random behaviour, so that it reads everything immediately. An
    /// application that runs a finite `Program` continues at its own pace instead.
    pub(crate) fn heal(&mut self, now: Time) {
        self.reads_all = self.program.is_none();
        self.floods_until = now;
        self.busy_until = now;
    }
}
