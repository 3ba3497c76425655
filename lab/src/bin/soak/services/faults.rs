//! The faults of the workload.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use lab::network::Impairment;
use nix::sys::signal::Signal;

use super::SERVERS;
use super::cluster::{Cluster, Target, pid_of};
use super::load::{Burst, Kind, Order};
use super::program::Request;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGINT or SIGTERM, up to three times.
    Stop,
    Kill,
    /// A handler panics, or returns an error for a message.
    FailHandler,
    /// Slow messages fill the inbox, and the service is then stopped.
    Backlog,
    /// The same, but a handler hangs in the middle of the backlog. The cluster kills the process,
    /// unless its stop gives up because of another fault.
    Hang,
    Stall,
    Overload,
    Reset,
    BreakLink,
    Isolate,
    /// A reload removes a peer, and another adds it again.
    RemovePeer,
}

/// Each fault with its weight, and its duration in milliseconds. The peer timeout is 5,000.
const SCHEDULE: [(Fault, usize, Range<u64>); 11] = [
    (Fault::Stop, 8, 0..1),
    (Fault::Kill, 1, 0..1),
    (Fault::FailHandler, 2, 0..1),
    (Fault::Backlog, 1, 100..3_000),
    (Fault::Hang, 1, 100..1_500),
    (Fault::Stall, 4, 100..7_000),
    (Fault::Overload, 4, 1_000..8_000),
    (Fault::Reset, 12, 0..1),
    (Fault::BreakLink, 3, 100..7_000),
    (Fault::Isolate, 2, 500..8_000),
    (Fault::RemovePeer, 3, 100..3_000),
];

/// Ends a fault. The cluster itself restarts the processes that have ended.
pub enum Repair {
    None,
    Heal(Impairment),
    Resume(usize),
    Stop(usize),
    Request(usize, Request),
}

impl Fault {
    pub fn choose(random: &mut Rng) -> (Self, Duration) {
        crate::choose_fault(&SCHEDULE, random)
    }

    pub fn inject(self, cluster: &mut Cluster, at: usize, random: &mut Rng) -> Result<Repair> {
        let other = (at + random.usize(1..SERVERS)) % SERVERS;
        let peer = pid_of(other);
        let machine = cluster.machine(at);
        match self {
            Self::Stop => request_stop(cluster, at, random).map(|()| Repair::None),
            Self::Kill => cluster.signal(at, Signal::SIGKILL, Target::Group).map(|()| Repair::None),
            Self::FailHandler => {
                let (order, as_question) = match random.u8(..3) {
                    0 => (Order::Panic, true),
                    1 => (Order::Panic, false),
                    _ => (Order::Fail, false),
                };
                cluster.request(at, &Request::Provoke { peer, order, as_question });
                Ok(Repair::None)
            }
            Self::Backlog => {
                cluster.request(other, &Request::Send(pid_of(at), vec![Burst::BACKLOG]));
                Ok(Repair::Stop(at))
            }
            Self::Hang => {
                let hang = Burst::of(1, Order::HangInStop);
                let bursts = vec![Burst::SHORT_BACKLOG, hang, Burst::SHORT_BACKLOG];
                cluster.request(other, &Request::Send(pid_of(at), bursts));
                Ok(Repair::Stop(at))
            }
            Self::Stall => {
                cluster.signal(at, Signal::SIGSTOP, Target::Group).map(|()| Repair::Resume(at))
            }
            Self::Overload => {
                // Hasty calls leave a backlog of questions that nobody awaits any more.
                let kind = if random.u8(..3) == 0 { Kind::Caller } else { Kind::Hasty };
                cluster.request(at, &Request::Overload(Some((peer, kind))));
                Ok(Repair::Request(at, Request::Overload(None)))
            }
            Self::Reset => machine.reset_connections(cluster.machine(other)).map(|_| Repair::None),
            Self::BreakLink => machine.drop_packets_from(cluster.machine(other)).map(Repair::Heal),
            Self::Isolate => machine.isolate().map(Repair::Heal),
            Self::RemovePeer => {
                cluster.request(at, &Request::Reload { without: Some(peer) });
                Ok(Repair::Request(at, Request::Reload { without: None }))
            }
        }
    }
}

impl Repair {
    pub fn apply(self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Self::None => {}
            Self::Heal(impairment) => impairment.heal()?,
            Self::Resume(at) => cluster.signal(at, Signal::SIGCONT, Target::Group)?,
            Self::Stop(at) => cluster.signal(at, Signal::SIGTERM, Target::Process)?,
            Self::Request(at, request) => cluster.request(at, &request),
        }
        Ok(())
    }
}

/// Asks a service to stop, by signals that come so quickly that they are one request.
pub fn request_stop(cluster: &mut Cluster, at: usize, random: &mut Rng) -> Result<()> {
    let signal = if random.bool() { Signal::SIGINT } else { Signal::SIGTERM };
    let target = if random.bool() { Target::Group } else { Target::Process };
    for _ in 0..random.usize(1..=3) {
        cluster.signal(at, signal, target)?;
        thread::sleep(Duration::from_millis(random.u64(..10)));
    }
    Ok(())
}
