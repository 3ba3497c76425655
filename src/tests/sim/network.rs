//! The network of a simulation, and the data that the checks need.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::id::Pid;
use crate::link::frame::{Frame, FrameHeader, Payload, PayloadKind};
use crate::tests::sim::mistakes::Mistake;
use crate::tests::sim::plan::{Plan, RECONNECT_GRACE};
use crate::tests::sim::runner::trace;
use crate::time::Time;
use crate::transport::memory::network::{
    ConnectionEnds, ConnectionId, NetworkRoute, SimulatedNetwork,
};
use crate::transport::memory::{ArrivalSender, ConnectionOwner};

/// The longest backoff between two attempts to connect to a server that does not listen.
const RETRY: Duration = Duration::from_secs(1);

pub(super) struct SimNetwork {
    pub(super) network: SimulatedNetwork,
    servers: u32,
    pub(super) traffic: Traffic,
    /// The heartbeats on each route, since this map was last cleared.
    pub(super) heartbeats: BTreeMap<NetworkRoute, u64>,
    /// Whether a server or a stranger has ever had a wrong configuration.
    pub(super) has_had_mistakes: bool,
    /// When the last frame arrived on each route.
    arrivals: BTreeMap<NetworkRoute, Time>,
    /// For each pid, the most recent period in which no process listened at its address.
    outages: BTreeMap<Pid, Outage>,
    /// The servers that listen, each with the mistake in its configuration, if any.
    listeners: BTreeMap<Pid, Option<Mistake>>,
}

/// The result of an attempt to connect.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Listener(Option<Mistake>),
    Refusal,
    Silence,
}

/// A period in which no server listens at an address.
#[derive(Clone, Copy)]
struct Outage {
    since: Time,
    /// When a server began to listen again. `None` while the outage lasts.
    until: Option<Time>,
}

/// Counts the frames and the attempts to connect of all servers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) heartbeats: u64,
    pub(super) others: u64,
    /// The total length of the acknowledged messages.
    pub(super) acknowledged_bytes: u64,
    pub(super) attempts: u64,
}

impl SimNetwork {
    pub(super) fn new(seed: u64, plan: &Plan) -> Self {
        let mut network = Self {
            network: SimulatedNetwork::new(seed),
            servers: plan.servers,
            traffic: Traffic::default(),
            heartbeats: BTreeMap::new(),
            has_had_mistakes: false,
            arrivals: BTreeMap::new(),
            outages: BTreeMap::new(),
            listeners: BTreeMap::new(),
        };
        for route in network.routes() {
            let faults = &mut network.network.line(route).faults;
            faults.loss = f64::from(plan.loss) / 100.0;
            faults.repeats = f64::from(plan.repeats) / 100.0;
            faults.detours = f64::from(plan.detours) / 100.0;
            faults.delay = Duration::ZERO..plan.delay;
            faults.rate = plan.rate;
        }
        network
    }

    /// Returns both directions between all servers.
    fn routes(&self) -> Vec<NetworkRoute> {
        let pids = || (1..=self.servers).map(Pid::new);
        pids().flat_map(|from| pids().map(move |to| NetworkRoute { from, to })).collect()
    }

    pub(super) fn add(&mut self, route: NetworkRoute, owner: ConnectionOwner) -> ConnectionId {
        self.network.add(ConnectionEnds { route, address: route.to.to_string().into(), owner })
    }

    pub(super) fn connect(&mut self, id: ConnectionId, now: Time) {
        self.traffic.attempts += 1;
        self.network.connect(id, now);
    }

    /// Returns the result that an attempt to connect over `route` would have now.
    pub(super) fn answer(&mut self, route: NetworkRoute, now: Time) -> Answer {
        let faults = &self.network.line(route).faults;
        match self.listeners.get(&route.to) {
            _ if faults.refuses => Answer::Refusal,
            _ if now < faults.cut_until => Answer::Silence,
            Some(mistake) => Answer::Listener(*mistake),
            None => Answer::Refusal,
        }
    }

    /// Gives the address of a server to its newest process.
    pub(super) fn listen(
        &mut self,
        pid: Pid,
        listener: ArrivalSender,
        mistake: Option<Mistake>,
        now: Time,
    ) {
        self.listeners.insert(pid, mistake);
        self.has_had_mistakes |= mistake.is_some();
        self.network.stop_listening(&pid.to_string());
        self.network.listen(pid.to_string().into(), listener).unwrap();
        if mistake == Some(Mistake::Key) {
            // A failed handshake counts as a refused connection.
            self.begin_outage(pid, now);
        } else if let Some(outage) = self.outages.get_mut(&pid) {
            outage.until.get_or_insert(now);
        }
    }

    pub(super) fn stop_listening(&mut self, pid: Pid, now: Time) {
        self.listeners.remove(&pid);
        self.network.stop_listening(&pid.to_string());
        self.begin_outage(pid, now);
    }

    fn begin_outage(&mut self, pid: Pid, now: Time) {
        let since = match self.outages.get(&pid) {
            Some(&Outage { since, until: None }) => since,
            // If a process listened for less than `RETRY`, its peers may not have noticed it. So
            // the previous outage counts as continuing.
            Some(&Outage { since, until: Some(until) }) if now - until <= RETRY => since,
            _ => now,
        };
        self.outages.insert(pid, Outage { since, until: None });
    }

    pub(super) fn send(&mut self, id: ConnectionId, frame: &Frame, now: Time) {
        match frame.payload.kind {
            PayloadKind::Heartbeat => {
                self.traffic.heartbeats += 1;
                let FrameHeader { from, to, .. } = frame.header;
                *self.heartbeats.entry(NetworkRoute { from, to }).or_default() += 1;
            }
            _ => self.traffic.others += 1,
        }
        let Payload { kind, whole_len, body, .. } = &frame.payload;
        trace(now, format_args!("sent {kind:?} {}/{whole_len} {:?}", body.len(), frame.header));
        // As with a real transport, the receiver shares no memory with the sender.
        let mut copy = frame.clone();
        copy.payload.body = Bytes::copy_from_slice(body);
        self.network.send(id, &copy, now);
    }

    /// Delivers the next frame that arrives by now.
    pub(super) fn deliver(&mut self, now: Time) -> Option<FrameHeader> {
        let header = self.network.deliver(now)?;
        let FrameHeader { from, to, position, epoch, .. } = header;
        trace(now, format_args!("delivered {from} to {to}: {position:?} {epoch:?}"));
        self.arrivals.insert(NetworkRoute { from, to }, now);
        Some(header)
    }

    pub(super) fn last_arrival(&self, route: NetworkRoute) -> Option<Time> {
        self.arrivals.get(&route).copied()
    }

    /// Sets whether connections are refused although the server listens.
    pub(super) fn set_firewall(&mut self, route: NetworkRoute, refuses: bool) {
        self.network.line(route).faults.refuses = refuses;
    }

    /// Whether connections to this server have been refused for at least `RECONNECT_GRACE`, in its
    /// current or most recent outage. Also `true` while a firewall refuses connections to it.
    pub(super) fn is_refusing(&mut self, pid: Pid, now: Time) -> bool {
        for from in (1..=self.servers).map(Pid::new) {
            if self.network.line(NetworkRoute { from, to: pid }).faults.refuses {
                return true;
            }
        }
        let outage = self.outages.get(&pid);
        outage.is_some_and(|outage| outage.until.unwrap_or(now) - outage.since >= RECONNECT_GRACE)
    }

    pub(super) fn cut(&mut self, route: NetworkRoute, until: Time) {
        self.network.line(route).faults.cut_until = until;
    }

    pub(super) fn heal(&mut self, now: Time) {
        self.network.heal(now);
        self.set_delay(Duration::from_millis(5));
    }

    /// Sets the share of frames that are lost, although their connections stay open.
    pub(super) fn set_loss(&mut self, loss: f64) {
        for route in self.routes() {
            self.network.line(route).faults.loss = loss;
        }
    }

    /// Gives all links a constant delay, and a rate that steady traffic can exceed.
    pub(super) fn make_regular(&mut self) {
        const DELAY: Duration = Duration::from_millis(3);
        for route in self.routes() {
            let faults = &mut self.network.line(route).faults;
            faults.delay = DELAY..DELAY;
            faults.rate = Some(1_000_000);
        }
    }

    /// Sets the longest transit time of a frame.
    pub(super) fn set_delay(&mut self, delay: Duration) {
        for route in self.routes() {
            self.network.line(route).faults.delay = Duration::ZERO..delay;
        }
    }
}
