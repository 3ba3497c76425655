//! The application of a process, which holds its channels.

use std::collections::BTreeMap;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use super::asking::Asking;
use super::recipe::Program;
use crate::id::{Incarnation, Pid};
use crate::message::Envelope;
use crate::server::Mailbox;
use crate::threads::ending::Ending;

/// The channels of an application, and its behaviour.
#[derive(Default)]
pub(crate) struct Application {
    pub(crate) outbox: Option<Sender<Envelope>>,
    /// The additional outboxes.
    pub(super) extra_outboxes: Vec<ExtraOutbox>,
    /// How many additional outboxes were opened.
    pub(super) opened: u32,
    pub(crate) asking: Asking,
    /// The last process of each peer that an envelope came from.
    pub(super) incarnations: BTreeMap<Pid, Incarnation>,
    pub(crate) inbox: Option<Receiver<Envelope>>,
    pub(super) stop: Option<Sender<Ending>>,
    /// An envelope that found the outbox full.
    pub(super) unsent: Option<Envelope>,
    /// How many envelopes the application wrote.
    pub(super) written: u64,
    /// How many envelopes the application read.
    pub(super) taken: usize,
    /// How and when the application has ended the server, other than by dropping its outboxes.
    pub(super) ended: Option<(Ending, Duration)>,
    /// The finite program that the application runs. Without one, it acts at random.
    pub(crate) program: Option<Program>,
    /// Until when the application sends whenever there is space.
    pub(crate) floods_until: Duration,
    /// When the application uses its channels next.
    pub(crate) busy_until: Duration,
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

/// An outbox that sends to one peer.
pub(super) struct ExtraOutbox {
    pub(super) peer: Pid,
    /// Its number in the audit.
    pub(super) id: u32,
    pub(super) sender: Sender<Envelope>,
}

impl Application {
    pub(super) fn new(mailbox: Mailbox, stop: Sender<Ending>, now: Duration) -> Self {
        Self {
            outbox: Some(mailbox.outbox),
            inbox: Some(mailbox.inbox),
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
        self.outbox.is_some() || !self.extra_outboxes.is_empty() || self.asking.holds_outbox()
    }

    /// How many envelopes entered the inbox, together with all answers.
    pub(super) fn entered(&self) -> usize {
        self.taken + self.asking.answers + self.inbox.as_ref().map_or(0, Receiver::len)
    }

    /// Makes the application read everything immediately, and do nothing else on its own. A program
    /// continues at its own pace.
    pub(crate) fn heal(&mut self, now: Duration) {
        self.reads_all = self.program.is_none();
        self.floods_until = now;
        self.busy_until = now;
    }
}
