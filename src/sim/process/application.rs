//! The application of a process, which holds its channels.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError};

use super::asking::Asking;
use super::{END_SLACK, NEVER, Process};
use crate::event::{Event, Reason, Rejection};
use crate::id::{Incarnation, Pid, Session};
use crate::message::{Envelope, Recipient};
use crate::server::Mailbox;
use crate::server::outboxes::Outboxes;
use crate::sim::audit::Audit;
use crate::sim::message::{self, Mode, QuestionId, Record};
use crate::sim::plan::{LINGER, Plan, up_to};
use crate::sim::world::Context;
use crate::threads::lifecycle::Command;
use crate::threads::questions::Questions;

/// The channels of an application, and its behaviour.
pub(in crate::sim) struct Application {
    pub(in crate::sim) outbox: Option<Sender<Envelope>>,
    /// Opens additional outboxes, each for one peer.
    pub(super) outboxes: Arc<Outboxes>,
    pub(super) questions: Arc<Questions>,
    /// The additional outboxes, with their peers and their numbers.
    further: Vec<(Pid, u32, Sender<Envelope>)>,
    /// How many additional outboxes were opened.
    opened: u32,
    pub(in crate::sim) asking: Asking,
    /// The last process of each peer that an envelope came from.
    sessions: BTreeMap<Pid, Session>,
    pub(in crate::sim) inbox: Option<Receiver<Envelope>>,
    pub(super) stop: Option<Sender<Command>>,
    events: Receiver<Event>,
    /// An envelope that found the outbox full.
    pub(super) unsent: Option<Envelope>,
    /// How many envelopes the application has written.
    pub(super) written: u64,
    /// How many envelopes the application has read.
    taken: usize,
    /// Until when the application sends whenever there is room.
    pub(in crate::sim) floods_until: Duration,
    /// When the application uses its channels next.
    pub(in crate::sim) busy_until: Duration,
    /// Whether the application reads everything immediately.
    reads_all: bool,
    /// Whether the application never reads its inbox again.
    ignores_inbox: bool,
    /// Whether the application has dropped an inbox that was not empty.
    pub(super) lost_some: bool,
    /// How many envelopes the application still writes although all is calm.
    pub(in crate::sim) extra_writes: u32,
}

impl Application {
    pub(super) fn new(
        mailbox: Mailbox,
        outboxes: Outboxes,
        questions: Arc<Questions>,
        stop: Sender<Command>,
        events: Receiver<Event>,
        now: Duration,
    ) -> Self {
        Self {
            outbox: Some(mailbox.outbox),
            outboxes: Arc::new(outboxes),
            questions,
            further: Vec::new(),
            opened: 0,
            asking: Asking::default(),
            sessions: BTreeMap::new(),
            inbox: Some(mailbox.inbox),
            stop: Some(stop),
            events,
            unsent: None,
            written: 0,
            taken: 0,
            floods_until: Duration::ZERO,
            busy_until: now,
            reads_all: false,
            ignores_inbox: false,
            lost_some: false,
            extra_writes: 0,
        }
    }

    /// Whether the application holds an outbox of any kind.
    pub(super) fn has_outbox(&self) -> bool {
        self.outbox.is_some() || !self.further.is_empty() || self.asking.holds_outbox()
    }

    /// How many envelopes have entered the inbox, together with all answers.
    pub(super) fn entered(&self) -> usize {
        self.taken + self.asking.answers + self.inbox.as_ref().map_or(0, Receiver::len)
    }

    /// Makes the application read everything immediately, and do nothing else on its own.
    pub(in crate::sim) fn calm_down(&mut self, now: Duration) {
        self.reads_all = true;
        self.floods_until = now;
        self.busy_until = now;
    }
}

impl Process {
    /// Reads the events, and passes them to the checks.
    pub(super) fn read_events(&mut self, world: &mut Context<'_>) {
        for event in self.app.events.try_iter() {
            match event {
                Event::Missed { from, count } => {
                    let peer_process = self.peer_states.process_of(from);
                    world.audit.miss((self.id, self.pid), peer_process, count);
                }
                Event::Undeliverable { reason: Reason::NoSuchPeer, envelope, .. } => {
                    assert!(
                        !message::has_listed_recipient(&envelope),
                        "{envelope:?} is for a peer"
                    );
                }
                Event::Undeliverable { peer, envelope, reason } => {
                    let own = envelope.msg.len() > self.limits.max_message as usize;
                    let peer_process = self.feedback.peer_processes.get(&peer).copied().flatten();
                    let whose = (peer, peer_process);
                    world.audit.return_to_sender(whose, Record::of(&envelope), reason, own);
                    if envelope.is_question() {
                        let returned = (QuestionId::of(&envelope), reason);
                        self.app.asking.returned.push(returned);
                    }
                }
                Event::Rejected { reason: Rejection::Conflict(_), .. } => {}
                Event::Rejected { reason: Rejection::UnknownSender(peer), .. } => {
                    let link = self.links.iter().find(|link| link.peer == peer).expect("a server");
                    assert!(link.was_unlisted, "{peer} is listed");
                }
                // The message was for the previous process, which accepted larger ones.
                Event::Rejected { reason: Rejection::TooLarge(_), .. } if self.has_predecessor => {}
                Event::Rejected { reason, .. } => panic!("{} rejects: {reason}", self.id),
                event => {
                    let refusing = |pid| world.network.is_refusing(pid, world.now);
                    self.peer_states.see(&event, refusing);
                }
            }
        }
    }

    /// Reads at most this many envelopes from the inbox.
    pub(in crate::sim) fn read(&mut self, envelopes: usize, audit: &mut Audit) {
        let Some(inbox) = &self.app.inbox else { return };
        for envelope in inbox.try_iter().take(envelopes) {
            self.app.taken += 1;
            let record = Record::of(&envelope);
            assert!(message::is_for(&envelope, self.pid), "{} got {envelope:?}", self.id);
            assert!(message::is_whole(&envelope), "{} got a mixed message: {envelope:?}", self.id);
            self.peer_states.check_writer(envelope.from, record.writer);
            assert_eq!(envelope.session.process().map(Incarnation::to_wire), Some(record.writer));
            self.app.sessions.insert(envelope.from, envelope.session);
            audit.enter((self.id, self.pid), record);
            assert!(!message::is_answer(&envelope), "{} got {envelope:?} in its inbox", self.id);
            if envelope.is_question() {
                assert!(
                    !message::is_forwarded(&envelope),
                    "{} got {envelope:?} as a question",
                    self.id
                );
                audit.questions.reach(QuestionId::of(&envelope), self.id);
                self.app.asking.read.push(envelope);
            }
        }
    }

    /// When the application uses its channels next.
    pub(in crate::sim) fn next_look(&self) -> Duration {
        let app = &self.app;
        let waits = app.unsent.is_some() && app.outbox.as_ref().is_some_and(|out| !out.is_full());
        let reads = app.reads_all && app.inbox.as_ref().is_some_and(|inbox| !inbox.is_empty());
        let soon = waits && app.reads_all || reads || app.extra_writes > 0;
        let look = if soon { Duration::ZERO } else { app.busy_until };
        look.max(self.paused_until)
    }

    /// Lets the application read its inbox, write a few envelopes, and then ignore its channels for
    /// a while.
    pub(in crate::sim) fn use_channels(
        &mut self,
        plan: &Plan,
        calm: bool,
        world: &mut Context<'_>,
    ) {
        let floods = world.now < self.app.floods_until;
        let most = if floods { Duration::from_micros(500) } else { plan.think_time };
        self.app.busy_until = world.now + up_to(world.rng, most) + Duration::from_micros(100);
        if calm {
            if !self.app.ignores_inbox {
                self.read(usize::MAX, world.audit);
            }
            let writes =
                std::mem::take(&mut self.app.extra_writes) + u32::from(self.app.unsent.is_some());
            (0..writes).for_each(|_| self.write(world, plan));
        } else {
            self.use_mailbox(plan, floods, world);
        }
        if plan.questions {
            self.use_asker(calm, world);
        }
    }

    fn use_mailbox(&mut self, plan: &Plan, floods: bool, world: &mut Context<'_>) {
        self.read(world.rng.usize(..plan.inbox.max(8) * 2), world.audit);
        let writes = match &self.app.outbox {
            _ if floods => 50,
            Some(outbox) if outbox.len() < 8 => world.rng.usize(..3),
            _ => 0,
        };
        for _ in 0..writes {
            self.write(world, plan);
        }
    }

    /// Puts an envelope in an outbox. If the outbox of the mailbox is full, the application keeps
    /// the envelope.
    pub(in crate::sim) fn write(&mut self, world: &mut Context<'_>, plan: &Plan) {
        if self.is_relisting() {
            return;
        }
        let free = self.app.outbox.is_some() && self.app.unsent.is_none();
        if free && plan.lanes && world.rng.bool() {
            return self.write_aside(world, plan);
        }
        let Some(outbox) = &self.app.outbox else { return };
        let envelope = match self.app.unsent.take() {
            Some(envelope) => {
                let record = Record { writer: self.id, serial: self.app.written };
                message::renumbered(envelope, record)
            }
            None => self.draw(world, plan),
        };
        match outbox.try_send(envelope.clone()) {
            Ok(()) => {
                let listed = self.links.iter().filter(|link| link.unlisted.is_none());
                for link in listed.filter(|link| message::is_for(&envelope, link.peer)) {
                    world.audit.put(link.peer, Record::of(&envelope), 0, Mode::of(&envelope));
                }
                self.app.written += 1;
            }
            Err(TrySendError::Full(envelope)) => self.app.unsent = Some(envelope),
            // The server is shutting down.
            Err(TrySendError::Disconnected(_)) => self.app.outbox = None,
        }
    }

    /// Puts an envelope in one of the additional outboxes, or opens or closes one. An envelope that
    /// finds no room is discarded.
    fn write_aside(&mut self, world: &mut Context<'_>, plan: &Plan) {
        let app = &mut self.app;
        if app.further.len() < 4 && world.rng.u32(..4) == 0 {
            let place = world.rng.usize(..self.links.len());
            app.opened += 1;
            let peer = self.links[place].peer;
            let outbox = app.outboxes.open(peer);
            return app.further.push((peer, app.opened, outbox));
        }
        if app.further.is_empty() {
            return;
        }
        let at = world.rng.usize(..app.further.len());
        if world.rng.u32(..20) == 0 {
            app.further.remove(at);
            return self.wake_both();
        }
        let envelope = self.draw(world, plan);
        let (peer, lane, outbox) = &self.app.further[at];
        let (peer, lane) = (*peer, *lane);
        if outbox.try_send(envelope.clone()).is_ok() {
            // The recipient in the envelope does not matter here.
            self.note_sent(peer, lane, Mode::of(&envelope), world);
        }
    }

    fn draw(&self, world: &mut Context<'_>, plan: &Plan) -> Envelope {
        let record = Record { writer: self.id, serial: self.app.written };
        let largest = self.limits.max_message;
        let envelope = message::draw(world.rng, record, self.pid, plan, largest);
        let heard = match envelope.to {
            Recipient::Peer(peer) => self.app.sessions.get(&peer),
            Recipient::Broadcast => self.app.sessions.values().next(),
        };
        let mode = match (world.rng.u32(..4), heard) {
            _ if !plan.delivery_options => Mode::None,
            (0, _) => Mode::OrReturn,
            (1, Some(session)) => Mode::ForSession(*session),
            _ => Mode::None,
        };
        mode.apply(envelope)
    }

    /// Drops the inbox. If the application has written an odd number of envelopes, unread ones are
    /// lost.
    pub(in crate::sim) fn drop_inbox(&mut self, audit: &mut Audit) {
        if self.app.written % 2 == 0 {
            self.read(usize::MAX, audit);
        }
        let unread = self.app.inbox.take().is_some_and(|inbox| !inbox.is_empty());
        self.app.lost_some |= unread;
        self.wake_both();
    }

    /// Keeps the inbox, but never reads it again.
    pub(in crate::sim) fn stop_reading(&mut self) {
        self.app.reads_all = false;
        self.app.ignores_inbox = true;
    }

    /// Drops all outboxes.
    pub(in crate::sim) fn leave(&mut self, audit: &mut Audit) {
        self.app.outbox = None;
        self.app.further.clear();
        self.app.asking.leave(audit);
        self.app.unsent = None;
        self.lingered.get_or_insert(Duration::ZERO);
        self.wake_both();
    }

    /// Shuts the server down. If `floods` is set, the application keeps sending as long as it can.
    pub(in crate::sim) fn shut_down(&mut self, floods: bool, now: Duration) {
        if self.app.stop.take().is_some() {
            self.lingered.get_or_insert(Duration::ZERO);
            if floods {
                self.app.floods_until = NEVER;
                self.app.busy_until = now;
            }
            self.wake_both();
            self.end_by = Some(now.max(self.paused_until) + LINGER + END_SLACK);
        }
    }

    /// How many envelopes the server has not taken from the application yet.
    pub(in crate::sim) fn unsent(&self) -> usize {
        let further = self.app.further.iter().map(|(.., outbox)| outbox.len());
        let waiting = self.app.outbox.as_ref().map_or(0, Sender::len) + further.sum::<usize>();
        waiting + usize::from(self.app.outbox.is_some() && self.app.unsent.is_some())
    }
}
