//! Remembers the faults that keep this server from talking to others, for as long as they last.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use super::context::Context;
use super::membership::Link;
use super::packet::{Content, Packet, Versions};
use super::settings::Settings;
use crate::id::MemberId;
use crate::machine::TooOld;
use crate::membership::Membership;
use crate::status::{Fault, PeerFault, Warning};

/// A rejected peer connects again after about a second, whatever the election timeout is.
const MIN_REJECTION_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Faults {
    now: Duration,
    peers: BTreeMap<Pid, Peer>,
    /// When the transport has last reported each rejection.
    rejections: BTreeMap<Fault, Duration>,
    rejection_lifetime: Duration,
}

#[derive(Debug, Default)]
struct Peer {
    link: Link,
    /// Why the last attempt to connect has failed, since the link was up.
    connection: Option<PeerFault>,
    /// What was wrong with the last packet, since the link was down.
    packet: Option<PeerFault>,
    /// The sender of the last packet.
    member: Option<MemberId>,
    last_contact: Option<Duration>,
}

/// A fault that the transport has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransportFault {
    ConnectionFailed(Pid, PeerFault),
    Rejected(Fault),
}

impl Faults {
    pub(super) fn new(settings: &Settings) -> Self {
        let rejection_lifetime = settings.peer_timeout().max(MIN_REJECTION_LIFETIME);
        Self { rejection_lifetime, ..Self::default() }
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.now += elapsed;
        self.rejections.retain(|_, at| self.now - *at < self.rejection_lifetime);
    }

    pub(super) fn handle_link(&mut self, pid: Pid, link: Link) {
        let peer = self.peers.entry(pid).or_default();
        peer.link = link;
        match link {
            Link::Up => peer.connection = None,
            Link::Down => peer.packet = None,
            Link::OneWay => {}
        }
    }

    pub(super) fn handle_transport_fault(&mut self, fault: TransportFault) {
        match fault {
            TransportFault::Rejected(fault) => _ = self.rejections.insert(fault, self.now),
            TransportFault::ConnectionFailed(pid, fault) => {
                let peer = self.peers.entry(pid).or_default();
                // The failure may be older than the connection.
                peer.connection = (peer.link != Link::Up).then_some(fault);
            }
        }
    }

    /// Decodes a packet that a peer has delivered, and notes what it shows. A malformed packet counts as lost.
    pub(super) fn decode(&mut self, pid: Pid, bytes: &Bytes, cx: &Context) -> Option<Packet> {
        let (own, peer) = (Versions::OWN, Versions::of_sender(bytes));
        if !own.overlaps(peer) {
            let fault = PeerFault::ProtocolVersion {
                own: own.newest,
                peer: peer.newest,
                own_oldest: own.oldest,
                peer_oldest: peer.oldest,
            };
            self.peers.entry(pid).or_default().packet = Some(fault);
        }
        Packet::decode(bytes).ok().inspect(|packet| self.handle_packet(packet, cx))
    }

    fn handle_packet(&mut self, packet: &Packet, cx: &Context) {
        let Some(peer) = self.peers.get_mut(&packet.from.pid) else { return };
        peer.last_contact = Some(self.now);
        peer.member = Some(packet.from.member);
        peer.packet = fault_of_sender(packet, cx);
    }

    /// Returns the time since the last packet of each peer.
    pub(super) fn contacts(&self) -> BTreeMap<Pid, Duration> {
        let peers = self.peers.iter();
        peers.filter_map(|(pid, peer)| Some((*pid, self.now - peer.last_contact?))).collect()
    }

    /// Names the old machine of a pid that a restore has moved, while two processes run with that pid.
    ///
    /// The survivor itself cannot be asked. Packets go to the new machine, so it hears nothing and sends no packet.
    pub(super) fn survivor(&self, membership: &Membership) -> Option<Warning> {
        membership.former_urls.iter().find_map(|(&pid, url)| {
            let has_moved = membership.address(pid)?.url != *url;
            let is_cloned = self.rejections.contains_key(&Fault::Peer(pid, PeerFault::Cloned));
            (has_moved && is_cloned).then(|| Warning::Survivor { pid, url: url.clone() })
        })
    }

    /// Returns the current faults. Removed servers have none, even if the configuration file still lists them.
    pub(super) fn current(&self, cx: &Context) -> Vec<Fault> {
        let membership = cx.raft.log().membership();
        let is_listed = |pid| membership.target.is_empty() || membership.address(pid).is_some();
        let of_peers =
            self.peers.iter().filter(|(pid, _)| is_listed(**pid)).filter_map(|(pid, peer)| {
                let one_way = (peer.link == Link::OneWay).then_some(PeerFault::OneWay);
                // Followers rarely exchange packets, so only the membership shows that a peer has rejoined.
                let is_member = membership.member_at(*pid) == peer.member;
                let packet =
                    peer.packet.filter(|fault| *fault != PeerFault::LostData || !is_member);
                Some(Fault::Peer(*pid, packet.or(peer.connection).or(one_way)?))
            });
        let is_settled = |fault: &Fault| match *fault {
            Fault::Peer(pid, PeerFault::NotListed) => membership.address(pid).is_some(),
            _ => false,
        };
        self.rejections.keys().copied().filter(|fault| !is_settled(fault)).chain(of_peers).collect()
    }
}

/// Returns why the sender of a packet cannot take part in this cluster.
fn fault_of_sender(packet: &Packet, cx: &Context) -> Option<PeerFault> {
    if let (Some(own), Some(other)) = (cx.router.cluster(), packet.cluster) {
        return (own != other).then_some(PeerFault::ForeignCluster);
    }
    if let Content::JoinRequest(request) = &packet.content {
        if let Err(TooOld { cluster, program }) =
            cx.applying.sessions().check_version(request.version)
        {
            return Some(PeerFault::TooOld { cluster, program });
        }
    }
    let member = cx.raft.log().membership().member_at(packet.from.pid)?;
    (member != packet.from.member).then_some(PeerFault::LostData)
}
