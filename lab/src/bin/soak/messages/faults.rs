//! The faults of the workload.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use lab::network::Impairment;
use nix::sys::signal::Signal;

use super::cluster::Cluster;
use super::members::SERVERS;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Reset,
    ForgetConnections,
    BreakLink,
    Isolate,
    Delay,
    LosePackets,
    LimitBandwidth,
    /// The name of a peer does not resolve, and the server must reconnect.
    FailName,
    /// The server lists a peer by its name instead of its address, or the reverse.
    ChangeUrl,
    RemovePeer,
    Suspend,
    Kill,
}

/// Each fault with its weight, and its duration in milliseconds. The peer timeout is 5,000.
const SCHEDULE: [(Fault, usize, Range<u64>); 12] = [
    (Fault::Reset, 43, 0..1),
    (Fault::ForgetConnections, 7, 100..8_000),
    (Fault::BreakLink, 5, 100..4_000),
    (Fault::Isolate, 4, 500..8_000),
    (Fault::Delay, 7, 100..4_000),
    (Fault::LosePackets, 3, 100..4_000),
    (Fault::LimitBandwidth, 5, 1_000..8_000),
    (Fault::FailName, 3, 1_000..15_000),
    (Fault::ChangeUrl, 4, 0..1),
    (Fault::RemovePeer, 8, 100..5_000),
    (Fault::Suspend, 6, 100..9_000),
    (Fault::Kill, 5, 0..7_000),
];

/// Ends a fault.
pub enum Repair {
    None,
    Heal(Impairment),
    RegisterName(usize, Impairment),
    AddPeer { at: usize, peer: usize },
    Resume(usize),
    Start(usize),
}

impl Fault {
    pub fn choose(random: &mut Rng) -> (Self, Duration) {
        crate::choose_fault(&SCHEDULE, random)
    }

    /// Returns whether one server cannot suffer both faults at once.
    pub fn conflicts_with(self, other: Self) -> bool {
        match self {
            Self::Suspend | Self::Kill => matches!(other, Self::Suspend | Self::Kill),
            Self::Isolate | Self::LimitBandwidth => other == self,
            _ => false,
        }
    }

    pub fn inject(self, cluster: &mut Cluster, at: usize, random: &mut Rng) -> Result<Repair> {
        let peer = (at + random.usize(1..SERVERS)) % SERVERS;
        let machine = cluster.machine(at);
        let other = cluster.machine(peer);
        match self {
            Self::Reset => machine.reset_connections(other).map(|_| Repair::None),
            Self::ForgetConnections => machine.forget_connections(other).map(Repair::Heal),
            Self::BreakLink => machine.drop_packets_from(other).map(Repair::Heal),
            Self::Isolate => machine.isolate().map(Repair::Heal),
            Self::Delay => {
                machine.delay(other, Duration::from_millis(random.u64(5..100))).map(Repair::Heal)
            }
            Self::LosePackets => machine.lose_packets(0.05).map(Repair::Heal),
            Self::LimitBandwidth => machine.limit(500_000 << random.u8(..9)).map(Repair::Heal),
            Self::FailName => {
                let dns =
                    if random.bool() { machine.silence_dns()? } else { Impairment::default() };
                cluster.unregister_name(peer)?;
                machine.reset_connections(other)?;
                Ok(Repair::RegisterName(peer, dns))
            }
            Self::ChangeUrl => cluster.change_url(at, peer).map(|()| Repair::None),
            Self::RemovePeer => {
                cluster.remove_peer(at, peer).map(|()| Repair::AddPeer { at, peer })
            }
            Self::Suspend => cluster.signal(at, Signal::SIGSTOP).map(|()| Repair::Resume(at)),
            Self::Kill => cluster.kill(at).map(|()| Repair::Start(at)),
        }
    }
}

impl Repair {
    pub fn apply(self, cluster: &mut Cluster) -> Result<()> {
        match self {
            Self::None => Ok(()),
            Self::Heal(impairment) => impairment.heal(),
            Self::RegisterName(at, dns) => dns.heal().and_then(|()| cluster.register_name(at)),
            Self::AddPeer { at, peer } => cluster.add_peer(at, peer),
            Self::Resume(at) => cluster.signal(at, Signal::SIGCONT),
            Self::Start(at) => cluster.start_server(at),
        }
    }
}
