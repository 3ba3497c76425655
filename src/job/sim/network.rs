//! The servers below the jobs, reduced to what `Server` promises.
//!
//! Each stream keeps its order, and survives outages. Streams and events overtake each other. A new
//! process may get again what its predecessor has got, and a process that ends loses what it has
//! not delivered.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;

use crate::id::{Incarnation, Pid};
use crate::job::LINGER;
use crate::job::sim::closure::Message;
use crate::job::sim::scenario::{Scenario, index, up_to};
use crate::job::status::{Control, Status};

const PEER_TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_GRACE: Duration = Duration::from_millis(500);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) enum Packet {
    Message(Message),
    /// A control message, and the process that has sent it.
    Control(Incarnation, Control),
}

#[derive(Debug)]
pub(super) enum Event {
    Up(Pid, Incarnation),
    Away(Pid),
    /// The peer has been refusing connections for this long.
    Refusals(Pid, Duration),
    Left(Pid),
    TooLarge,
    /// A status for the peer has returned, because it is too large by this many bytes.
    Oversized(Pid, Status, usize),
}

pub(super) struct Network<'a> {
    scenario: &'a Scenario,
    /// The server that listens for each pid.
    servers: Vec<Option<Server>>,
}

pub(super) struct Server {
    incarnation: Incarnation,
    pub(super) inbox: VecDeque<(Pid, Packet)>,
    pub(super) events: VecDeque<Event>,
    /// The streams of messages and of statuses to each peer.
    streams: Vec<[Stream; 2]>,
    detectors: Vec<Detector>,
    /// The end of the linger time, once the server shuts down.
    stops_at: Option<Duration>,
}

#[derive(Default)]
struct Stream {
    /// The packets, and when they arrive at the earliest.
    queue: VecDeque<(Duration, Packet)>,
    /// A delivered packet whose acknowledgement is missing, and who has got it.
    unacknowledged: Option<(Incarnation, Packet)>,
}

/// What a server knows about a peer.
#[derive(Default)]
struct Detector {
    process: Option<Incarnation>,
    is_up: bool,
    has_left: bool,
    heard_at: Duration,
    /// When the peer last heard this server.
    confirmed_at: Duration,
    refused_at: Duration,
    refuses_since: Option<Duration>,
}

impl<'a> Network<'a> {
    pub(super) fn new(scenario: &'a Scenario) -> Self {
        Self { scenario, servers: scenario.pids().map(|_| None).collect() }
    }

    pub(super) fn is_listening(&self, pid: Pid) -> bool {
        self.servers[index(pid)].is_some()
    }

    pub(super) fn server(&mut self, pid: Pid) -> &mut Server {
        self.servers[index(pid)].as_mut().unwrap()
    }

    pub(super) fn start(&mut self, pid: Pid, incarnation: Incarnation) {
        self.servers[index(pid)] = Some(Server {
            incarnation,
            inbox: VecDeque::new(),
            events: VecDeque::new(),
            streams: self.scenario.pids().map(|_| Default::default()).collect(),
            detectors: self.scenario.pids().map(|_| Detector::default()).collect(),
            stops_at: None,
        });
    }

    pub(super) fn kill(&mut self, pid: Pid) {
        self.servers[index(pid)] = None;
    }

    pub(super) fn shut_down(&mut self, pid: Pid, now: Duration) {
        self.server(pid).stops_at = Some(now + LINGER);
    }

    pub(super) fn send(
        &mut self,
        from: Pid,
        to: Pid,
        packet: Packet,
        now: Duration,
        random: &mut Rng,
    ) {
        let arrival = now + up_to(self.scenario.latency, random);
        let is_ahead = match packet {
            Packet::Message(_) => false,
            Packet::Control(_, Control::Status(_)) => true,
            Packet::Control(_, Control::Credit(_)) => random.bool(),
        };
        let stream = usize::from(is_ahead);
        self.server(from).streams[index(to)][stream].queue.push_back((arrival, packet));
    }

    /// Advances by `step`, to the time `now`.
    pub(super) fn step(&mut self, step: Duration, now: Duration, random: &mut Rng) {
        for pid in self.scenario.pids() {
            if self.scenario.is_suspended(pid, now) {
                if let Some(server) = &mut self.servers[index(pid)] {
                    server.skip(step);
                }
                continue;
            }
            let Some(mut server) = self.servers[index(pid)].take() else { continue };
            let is_flushed = server.streams.iter().flatten().all(|stream| stream.queue.is_empty());
            let stops = server.stops_at.is_some_and(|limit| is_flushed || now >= limit);
            for peer in self.scenario.pids().filter(|&peer| peer != pid) {
                let outage = self.outage(pid, peer, now);
                let is_cut_back = self.outage(peer, pid, now).is_some();
                let refuses = outage.unwrap_or(!self.is_listening(peer));
                server.watch(peer, refuses, now);

                // Connections take their time.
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
                    other.events.push_back(Event::Left(pid));
                }
            }
            if !stops {
                self.servers[index(pid)] = Some(server);
            }
        }
    }

    /// If there is an outage, returns whether it refuses connections.
    fn outage(&self, from: Pid, to: Pid, now: Duration) -> Option<bool> {
        let mut outages = self.scenario.outages.iter();
        let outage = outages.find(|it| it.from == from && it.to == to && it.during.contains(&now));
        outage.map(|outage| outage.refuses)
    }
}

impl Server {
    /// A server does not count the time for which it is suspended.
    fn skip(&mut self, pause: Duration) {
        self.stops_at = self.stops_at.map(|time| time + pause);
        for detector in &mut self.detectors {
            detector.heard_at += pause;
            detector.confirmed_at += pause;
            detector.refuses_since = None;
        }
    }

    fn hear(&mut self, peer: Pid, process: Incarnation, now: Duration) {
        let detector = &mut self.detectors[index(peer)];
        if detector.process != Some(process) {
            *detector =
                Detector { process: Some(process), confirmed_at: now, ..Detector::default() };
        }
        detector.heard_at = now;
        if !detector.is_up && now < detector.confirmed_at + PEER_TIMEOUT {
            detector.is_up = true;
            self.events.push_back(Event::Up(peer, process));
        }
    }

    fn watch(&mut self, peer: Pid, refuses: bool, now: Duration) {
        let detector = &mut self.detectors[index(peer)];
        if detector.process.is_none() || detector.has_left {
            return;
        }
        let has_crashed = refuses && now >= detector.heard_at + RECONNECT_GRACE;
        let is_silent = now >= detector.heard_at.min(detector.confirmed_at) + PEER_TIMEOUT;
        if detector.is_up && (has_crashed || is_silent) {
            detector.is_up = false;
            self.events.push_back(Event::Away(peer));
        }
        if !refuses {
            detector.refuses_since = None;
        } else if now >= detector.refused_at + RECONNECT_INTERVAL {
            detector.refused_at = now;
            let since = *detector.refuses_since.get_or_insert(now);
            self.events.push_back(Event::Refusals(peer, now - since));
        }
    }
}

impl Stream {
    fn deliver(&mut self, from: Pid, to: &mut Server, now: Duration, random: &mut Rng) {
        if let Some((_, packet)) = self.unacknowledged.take_if(|(at, _)| *at != to.incarnation) {
            to.inbox.push_back((from, packet));
        }
        while self.queue.front().is_some_and(|&(arrival, _)| arrival <= now) {
            let (_, packet) = self.queue.pop_front().unwrap();
            self.unacknowledged = (random.u8(..4) == 0).then(|| (to.incarnation, packet.clone()));
            to.inbox.push_back((from, packet));
        }
    }
}
