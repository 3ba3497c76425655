//! Sends steady traffic, which continues after the faults have ended, as the traffic of a real
//! service does.

use std::time::Duration;

use crossbeam_channel::Sender;
use fastrand::Rng;

use super::state::Process;
use crate::id::Pid;
use crate::message::Envelope;
use crate::tests::sim::context::Context;
use crate::tests::sim::message::{self, Mode, QuestionId};
use crate::tests::sim::plan::{LARGE, NEVER, pick};
use crate::time::Time;

/// A source sends nothing while its outbox holds this many envelopes, or while this many calls are
/// open.
const MAX_BACKLOG: usize = 12;

/// The timeout of a call. It is so long that a starved call cannot escape the checks by expiring.
const CALL_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A thread of the application that keeps sending to one peer.
pub(super) struct Source {
    peer: Pid,
    channel: Channel,
    /// The time between two bursts, which is shorter than a round trip after the faults.
    interval: Duration,
    /// How many messages a burst has.
    burst: usize,
    /// The percentage of messages that are large.
    large: u32,
    due: Time,
}

/// How the application sends a message.
#[derive(Clone, Copy)]
enum Channel {
    /// Through the outbox that has the number `id` in the audit. The mailbox's outbox has the
    /// number 0.
    Outbox {
        id: u32,
        mode: Mode,
    },
    Asker,
}

impl Process {
    /// Starts up to three sources. Each is light, or else saturates its stream.
    pub(crate) fn start_steady_traffic(&mut self, world: &mut Context<'_>) {
        if self.app.outbox.is_none() {
            return;
        }
        self.app.asking.echoes = true;
        for _ in 0..pick(world.rng, &[0, 1, 2, 3, 3]) {
            let peer = self.draw_peer(world);
            let channel = self.draw_channel(peer, world);
            let saturates = world.rng.bool();
            self.app.sources.push(Source {
                peer,
                channel,
                interval: Duration::from_micros(world.rng.u64(1_000..4_000)),
                burst: if saturates { 4 } else { 1 },
                large: if saturates { pick(world.rng, &[0, 10, 100, 100, 100]) } else { 0 },
                due: world.now,
            });
        }
    }

    fn draw_channel(&mut self, peer: Pid, world: &mut Context<'_>) -> Channel {
        let mode = if world.rng.u32(..4) == 0 { Mode::OrReturn } else { Mode::Plain };
        match world.rng.u32(..5) {
            0 | 1 => Channel::Outbox { id: 0, mode },
            2 if world.plan.questions => Channel::Asker,
            _ => {
                let id = self.open_outbox(peer, world.audit);
                world.audit.link(self.id, peer).mark_steady_outbox(id);
                Channel::Outbox { id, mode }
            }
        }
    }

    pub(crate) fn stop_steady_traffic(&mut self) {
        self.app.sources.clear();
        self.app.asking.echoes = false;
    }

    /// Returns when the next source sends.
    pub(crate) fn steady_traffic_due(&self) -> Time {
        let due = self.app.sources.iter().map(|source| source.due).min();
        due.unwrap_or(NEVER).max(self.suspended_until)
    }

    /// Lets each source that is due send a burst, if its peer is up.
    pub(crate) fn send_steady_traffic(&mut self, world: &mut Context<'_>) {
        let mut sources = std::mem::take(&mut self.app.sources);
        for source in &mut sources {
            if source.due <= world.now {
                source.due = world.now + source.interval;
                self.send_burst(source, world);
            }
        }
        self.app.sources = sources;
    }

    fn send_burst(&mut self, source: &Source, world: &mut Context<'_>) {
        // After the faults, send nothing while a peer is removed, because the simulation adds the
        // peer again only once the outboxes are empty.
        let awaits_addition = world.healed && self.members().count() < self.links.len();
        if awaits_addition || !self.peer_states.is_reported_up(source.peer) {
            return;
        }
        for _ in 0..source.burst {
            if self.backlog(source.channel) >= MAX_BACKLOG {
                return;
            }
            let is_large = world.rng.u32(..100) < source.large;
            let bytes = if is_large { self.draw_large(world.rng) } else { QuestionId::LEN };
            self.offer(source.peer, source.channel, bytes, world);
        }
    }

    pub(crate) fn send_small_messages(&mut self, world: &mut Context<'_>) {
        self.send_in_three_streams(QuestionId::LEN, world);
    }

    pub(crate) fn send_large_messages(&mut self, world: &mut Context<'_>) {
        self.send_in_three_streams(self.draw_large(world.rng), world);
    }

    /// Sends each peer up to three messages with the length `bytes`. One goes through the mailbox's
    /// outbox, if that has space. One goes through a new outbox. The third is a question, if the
    /// plan includes questions.
    fn send_in_three_streams(&mut self, bytes: usize, world: &mut Context<'_>) {
        if !self.is_open() {
            return;
        }
        for peer in self.members().collect::<Vec<_>>() {
            let new_outbox = self.open_outbox(peer, world.audit);
            for id in [0, new_outbox] {
                self.offer(peer, Channel::Outbox { id, mode: Mode::Plain }, bytes, world);
            }
            if world.plan.questions {
                self.offer(peer, Channel::Asker, bytes, world);
            }
        }
    }

    /// Draws a length above [`LARGE`], unless the limit of this server is lower.
    fn draw_large(&self, rng: &mut Rng) -> usize {
        let largest = self.limits.max_message as usize;
        rng.usize(largest.min(LARGE + 1)..=largest)
    }

    /// Sends a message of `bytes`, unless its outbox is full or dropped.
    fn offer(&mut self, peer: Pid, channel: Channel, bytes: usize, world: &mut Context<'_>) {
        if self.is_adding_peer() {
            return;
        }
        let Channel::Outbox { id, mode } = channel else {
            if self.app.asking.holds_outbox() {
                self.ask(vec![peer], bytes, world.now + CALL_TIMEOUT, world.audit);
                self.send_questions(world);
            }
            return;
        };
        let mut envelope = message::of_length(bytes, peer, self.next_record());
        if mode == Mode::OrReturn {
            envelope = envelope.or_return();
        }
        if self.outbox(id).is_some_and(|outbox| outbox.try_send(envelope).is_ok()) {
            self.handle_sent(peer.into(), id, mode, world);
        }
    }

    fn backlog(&self, channel: Channel) -> usize {
        match channel {
            Channel::Outbox { id, .. } => self.outbox(id).map_or(0, Sender::len),
            Channel::Asker => self.app.asking.open.len(),
        }
    }

    fn outbox(&self, id: u32) -> Option<&Sender<Envelope>> {
        if id == 0 {
            return self.app.free_outbox();
        }
        let outbox = self.app.extra_outboxes.iter().find(|outbox| outbox.id == id)?;
        Some(&outbox.sender)
    }
}
