//! Simulates the `Server`s on which the jobs run. They provide only what `Server` promises.
//!
//! Each stream delivers in order, and survives outages. Streams and events can overtake each other.
//! A restarted process may receive a message that its predecessor has already received, and a
//! process that ends loses the messages that it has not delivered. A message for a full stream
//! blocks its outbox.
//!
//! A service can have the port of a server that runs no job. It accepts connections, but exchanges
//! no packet with a job, and shows only in the diagnosis.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use fastrand::Rng;

use crate::event::{Event, ReturnReason};
use crate::id::{Incarnation, Pid};
use crate::job::sim::relay_server::{LinkReport, ServerEnds, SimulatedRelayServer};
use crate::job::sim::scenario::{Fault, Scenario, includes, index, up_to};
use crate::job::status::{ControlMessage, JobStatus};
use crate::job::{LINGER, wire};
use crate::message::Envelope;
use crate::server::Mailbox;
use crate::time::Time;

const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_GRACE: Duration = Duration::from_millis(500);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// A server has two streams to each peer: `MAILBOX` carries the envelopes from the mailbox's
/// outbox, and `STATUSES` those from the relay's `status_outboxes`. The constants are the indexes
/// of the two streams.
const MAILBOX: usize = 0;
const STATUSES: usize = 1;

#[derive(Clone)]
enum Packet {
    Envelope(Envelope),
    /// Replaces an envelope that was too large, and makes the receiver emit `Event::Missed`. The
    /// value is the sending process.
    Gap(Incarnation),
}

pub(super) struct Network<'a> {
    scenario: &'a Scenario,
    /// The running servers, indexed by pid. An entry is `None` while its server is not running.
    servers: Vec<Option<Server>>,
}

struct Server {
    pid: Pid,
    incarnation: Incarnation,
    outbox: Receiver<Envelope>,
    /// An envelope that was taken from `outbox`, but cannot be sent yet because the stream to a
    /// recipient is full. The envelopes behind it wait too.
    deferred: Option<Envelope>,
    /// The channel behind all of the relay's `status_outboxes`. A real server has one for each
    /// peer. One is enough here, because the simulation never blocks a control message in this
    /// channel.
    status_outbox: Receiver<Envelope>,
    inbox: Sender<Envelope>,
    event_sender: Sender<Event>,
    /// The events that have occurred, but were not yet sent to the relay.
    events: VecDeque<Event>,
    links: Rc<RefCell<Vec<LinkReport>>>,
    /// Whether the server returns the closure's next message to a peer as too large, whatever its
    /// size. This injects `Fault::TooLarge`.
    returns_next_message: bool,
    /// The two streams to each peer, indexed first by pid, and then by `MAILBOX` or `STATUSES`.
    streams: Vec<[Stream; 2]>,
    detectors: Vec<Detector>,
    /// The time by which a server that is shutting down exits, even with undelivered packets.
    /// `None` until the server begins to shut down.
    stops_at: Option<Time>,
}

#[derive(Default)]
struct Stream {
    /// The packets in flight, each with its earliest time of arrival.
    queue: VecDeque<(Time, Packet)>,
    /// The time at which the link finishes transmitting the packets in `queue`. Until then, the
    /// stream counts as full. Only on a slow link can this time lie in the future.
    busy_until: Time,
    /// The last delivered packet and the process that received it, if its acknowledgement was lost.
    /// If the peer restarts, the new process receives the packet again.
    unacknowledged: Option<(Incarnation, Packet)>,
}

/// What a server knows about a peer.
#[derive(Default)]
struct Detector {
    process: Option<Incarnation>,
    is_up: bool,
    has_left: bool,
    heard_at: Time,
    /// When the peer last heard this server.
    confirmed_at: Time,
    refused_at: Time,
    refuses_since: Option<Time>,
}

impl<'a> Network<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        Self { scenario, servers: scenario.pids().map(|_| None).collect() }
    }

    pub(super) fn is_listening(&self, pid: Pid) -> bool {
        self.servers[index(pid)].is_some()
    }

    fn server(&mut self, pid: Pid) -> &mut Server {
        self.servers[index(pid)].as_mut().unwrap()
    }

    pub(super) fn start(
        &mut self,
        pid: Pid,
        incarnation: Incarnation,
        fault: Option<Fault>,
        random: &mut Rng,
    ) -> ServerEnds {
        let (outbox_sender, outbox) = bounded(self.scenario.server(pid).outbox_capacity);
        let (status_sender, status_outbox) = unbounded();
        let (inbox, inbox_receiver) = unbounded();
        let (event_sender, events) = unbounded();
        let links = Rc::new(RefCell::new(vec![LinkReport::default(); self.servers.len()]));
        self.servers[index(pid)] = Some(Server {
            pid,
            incarnation,
            outbox,
            deferred: None,
            status_outbox,
            inbox,
            event_sender,
            events: VecDeque::new(),
            links: Rc::clone(&links),
            returns_next_message: fault == Some(Fault::TooLarge),
            streams: self.scenario.pids().map(|_| Default::default()).collect(),
            detectors: self.scenario.pids().map(|_| Detector::default()).collect(),
            stops_at: None,
        });
        let random = RefCell::new(random.fork());
        let peers = self.scenario.pids().filter(|&peer| peer != pid);
        ServerEnds {
            relay_server: SimulatedRelayServer { pid, incarnation, events, links, random },
            mailbox: Mailbox { outbox: outbox_sender, inbox: inbox_receiver },
            status_outboxes: peers.map(|peer| (peer, status_sender.clone())).collect(),
        }
    }

    pub(super) fn kill(&mut self, pid: Pid) {
        self.servers[index(pid)] = None;
    }

    pub(super) fn shut_down(&mut self, pid: Pid, now: Time) {
        self.server(pid).stops_at = Some(now + LINGER);
    }

    /// Lets a server take envelopes from its outboxes. Returns whether it has taken any.
    pub(super) fn take_envelopes(&mut self, pid: Pid, now: Time, random: &mut Rng) -> bool {
        let scenario = self.scenario;
        self.server(pid).take_envelopes(scenario, now, random)
    }

    /// Simulates the period of length `step` that ends at `now`: delivers the packets that are due,
    /// and emits events to the relays.
    pub(super) fn step(&mut self, step: Duration, now: Time, random: &mut Rng) {
        for pid in self.scenario.pids() {
            if self.scenario.is_suspended(pid, now) {
                if let Some(server) = &mut self.servers[index(pid)] {
                    server.skip(step);
                }
                continue;
            }
            let Some(mut server) = self.servers[index(pid)].take() else { continue };
            if server.deferred.is_some() {
                server.take_envelopes(self.scenario, now, random);
            }
            let has_sent_all =
                server.streams.iter().flatten().all(|stream| stream.queue.is_empty());
            let stops = server.stops_at.is_some_and(|limit| has_sent_all || now >= limit);
            for peer in self.scenario.pids().filter(|&peer| peer != pid) {
                let outage = self.outage(pid, peer, now);
                let is_cut_back = self.outage(peer, pid, now).is_some();
                let serves =
                    !self.is_listening(peer) && self.scenario.server(peer).serves_without_job();
                let refuses = outage.unwrap_or(!self.is_listening(peer) && !serves);
                server.watch(peer, refuses, now);
                let is_reachable =
                    outage.is_none() && !is_cut_back && !self.scenario.is_suspended(peer, now);
                let mut links = server.links.borrow_mut();
                let link = &mut links[index(peer)];
                let met_for = link.service_met_for.map_or(Duration::ZERO, |time| time + step);
                link.service_met_for = (serves && is_reachable).then_some(met_for);
                link.is_busy = now < server.streams[index(peer)][MAILBOX].busy_until;
                drop(links);

                // Nothing reaches a peer that is not running, is cut off or is suspended. Also skip
                // a quarter of the steps at random, to simulate slow connections.
                let Some(other) = &mut self.servers[index(peer)] else { continue };
                if outage.is_some() || self.scenario.is_suspended(peer, now) || random.u8(..4) == 0
                {
                    continue;
                }
                other.hear(pid, server.incarnation, now);
                if !is_cut_back {
                    other.detectors[index(pid)].confirmed_at = now;
                }
                for stream in &mut server.streams[index(peer)] {
                    stream.deliver(pid, other, now, random);
                }
                if stops && server.streams[index(peer)].iter().all(|it| it.queue.is_empty()) {
                    other.detectors[index(pid)].has_left = true;
                    let incarnation = server.incarnation;
                    other.events.push_back(Event::Left { peer: pid, incarnation, finished: false });
                }
            }
            if !stops {
                self.servers[index(pid)] = Some(server);
            }
        }
        for server in self.servers.iter_mut().flatten() {
            // Hold back some events until a later step. This simulates events that arrive just
            // after the relay has looked for them.
            while !server.events.is_empty() && random.u8(..4) > 0 {
                server.emit_event();
            }
        }
    }

    /// Returns `None` if no outage separates `from` from `to` at `now`. Otherwise, returns whether
    /// the outage refuses connections.
    fn outage(&self, from: Pid, to: Pid, now: Time) -> Option<bool> {
        let mut outages = self.scenario.outages.iter();
        let outage = outages.find(|it| it.from == from && it.to == to && it.during.contains(&now));
        outage.map(|outage| outage.refuses)
    }
}

impl Server {
    fn take_envelopes(&mut self, scenario: &Scenario, now: Time, random: &mut Rng) -> bool {
        let mut has_taken = false;
        while let Ok(envelope) = self.status_outbox.try_recv() {
            self.send(envelope, STATUSES, scenario, now, random);
            has_taken = true;
        }
        while let Some(envelope) = self.deferred.take().or_else(|| self.outbox.try_recv().ok()) {
            let mut peers = scenario.pids().filter(|&peer| includes(self.pid, envelope.to, peer));
            let is_blocked = peers.any(|peer| now < self.streams[index(peer)][MAILBOX].busy_until);
            if is_blocked && self.stops_at.is_none() {
                self.deferred = Some(envelope);
                break;
            }
            self.send(envelope, MAILBOX, scenario, now, random);
            has_taken = true;
        }
        has_taken
    }

    fn send(
        &mut self,
        mut envelope: Envelope,
        stream: usize,
        scenario: &Scenario,
        now: Time,
        random: &mut Rng,
    ) {
        envelope.from = self.pid;
        envelope.incarnation = self.incarnation;
        for peer in scenario.pids().filter(|&peer| includes(envelope.from, envelope.to, peer)) {
            let packet = self.pack(peer, envelope.clone(), scenario);
            let stream = &mut self.streams[index(peer)][stream];
            stream.busy_until = stream.busy_until.max(now);
            if !wire::is_control(&envelope) {
                stream.busy_until += scenario.transmission_time(self.pid, peer, envelope.msg.len());
            }
            let arrival = stream.busy_until + up_to(scenario.latency, random);
            stream.queue.push_back((arrival, packet));
        }
    }

    /// Returns the packet to send for `envelope`. If the envelope is too large, the packet is a
    /// `Packet::Gap`, and the relay gets the envelope back in an `Event::Returned`.
    fn pack(&mut self, peer: Pid, envelope: Envelope, scenario: &Scenario) -> Packet {
        let excess = if wire::is_control(&envelope) {
            excess_of_reason(&envelope, scenario.max_reason)
        } else if self.returns_next_message {
            self.returns_next_message = false;
            1
        } else {
            0
        };
        if excess == 0 {
            return Packet::Envelope(envelope);
        }
        let limit = envelope.msg.len().saturating_sub(excess) as u32;
        let reason = ReturnReason::TooLarge { limit };
        self.events.push_back(Event::Returned { peer, envelope, reason });
        Packet::Gap(self.incarnation)
    }

    fn receive(&mut self, peer: Pid, packet: Packet) {
        match packet {
            Packet::Envelope(envelope) => self.inbox.send(envelope).unwrap(),
            Packet::Gap(incarnation) => {
                self.events.push_back(Event::Missed { peer, incarnation, count: 1 });
                // Emit all pending events now, because the messages after a gap must never overtake
                // the `Event::Missed` that reports the gap.
                while !self.events.is_empty() {
                    self.emit_event();
                }
            }
        }
    }

    fn emit_event(&mut self) {
        let event = self.events.pop_front().unwrap();
        self.event_sender.send(event).unwrap();
    }

    /// Postpones the server's timers by the length of a suspension, because a real server does not
    /// count that time towards its timeouts.
    fn skip(&mut self, suspension: Duration) {
        self.stops_at = self.stops_at.map(|time| time + suspension);
        for detector in &mut self.detectors {
            detector.heard_at += suspension;
            detector.confirmed_at += suspension;
            detector.refuses_since = None;
        }
    }

    fn hear(&mut self, peer: Pid, process: Incarnation, now: Time) {
        let detector = &mut self.detectors[index(peer)];
        if detector.process != Some(process) {
            *detector =
                Detector { process: Some(process), confirmed_at: now, ..Detector::default() };
            self.links.borrow_mut()[index(peer)].refused_for = None;
        }
        detector.heard_at = now;
        if !detector.is_up && now < detector.confirmed_at + PEER_TIMEOUT {
            detector.is_up = true;
            self.events.push_back(Event::Up { peer, incarnation: process });
        }
    }

    fn watch(&mut self, peer: Pid, refuses: bool, now: Time) {
        let detector = &mut self.detectors[index(peer)];
        let Some(incarnation) = detector.process.filter(|_| !detector.has_left) else { return };
        let has_crashed = refuses && now >= detector.heard_at + RECONNECT_GRACE;
        let is_silent = now >= detector.heard_at.min(detector.confirmed_at) + PEER_TIMEOUT;
        if detector.is_up && (has_crashed || is_silent) {
            detector.is_up = false;
            let diagnosis = LinkReport::default().diagnosis(peer);
            self.events.push_back(Event::Down { peer, incarnation, diagnosis });
        }
        let link = &mut self.links.borrow_mut()[index(peer)];
        if !refuses {
            link.refused_for = None;
            detector.refuses_since = None;
        } else if now >= detector.refused_at + RECONNECT_INTERVAL {
            detector.refused_at = now;
            let since = *detector.refuses_since.get_or_insert(now);
            link.refused_for = Some(now - since);
        }
    }
}

impl Stream {
    fn deliver(&mut self, from: Pid, to: &mut Server, now: Time, random: &mut Rng) {
        if let Some((_, packet)) = self.unacknowledged.take_if(|(at, _)| *at != to.incarnation) {
            to.receive(from, packet);
        }
        while let Some((_, packet)) = self.queue.pop_front_if(|(arrival, _)| *arrival <= now) {
            self.unacknowledged = (random.u8(..4) == 0).then(|| (to.incarnation, packet.clone()));
            to.receive(from, packet);
        }
    }
}

/// Returns by how many bytes the reason of a failure in a control message exceeds `limit`.
fn excess_of_reason(control: &Envelope, limit: usize) -> usize {
    // Decoding is slow. Skip it if the whole message fits, because the reason then fits too.
    if control.msg.len() <= limit {
        return 0;
    }
    match wire::decode_control(control) {
        Some(ControlMessage::Status(JobStatus { outcome: Some(Err(failure)), .. })) => {
            failure.reason_len().saturating_sub(limit)
        }
        _ => 0,
    }
}
