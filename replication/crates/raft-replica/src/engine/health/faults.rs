//! Tracks why this server cannot talk to certain peers, for example because a connection is refused
//! or a key is rejected. The status reports each fault as a warning for as long as it lasts.

mod fault;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

pub(crate) use self::fault::{ConnectivityFault, PeerFault};
use crate::engine::membership::Link;
use crate::engine::packet::{Content, Packet, Versions};
use crate::engine::settings::Settings;
use crate::id::{ClusterId, MemberId};
use crate::machine::{Sessions, TooOld};
use crate::membership::Membership;

/// The minimum time for which the status shows that this server has rejected a connection. A
/// rejected peer tries again after about a second, regardless of the election timeout. The warning
/// must last longer than that second, or it would disappear and reappear with every attempt.
const MIN_REJECTION_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(in crate::engine) struct Faults {
    now: Duration,
    peers: BTreeMap<Pid, Peer>,
    /// Each reason for which a connection was recently rejected, with the time at which the
    /// transport last reported it.
    rejections: BTreeMap<ConnectivityFault, Duration>,
    rejection_lifetime: Duration,
}

#[derive(Debug, Default)]
struct Peer {
    link: Link,
    /// Why the last connection attempt failed. Cleared when the link comes up.
    connection: Option<PeerFault>,
    /// The fault that the peer's last packet revealed, such as a foreign cluster id. Cleared when
    /// the link goes down.
    packet: Option<PeerFault>,
    /// The sender of the last packet.
    member: Option<MemberId>,
    last_contact: Option<Duration>,
}

/// A fault that the transport observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransportFault {
    ConnectionFailed(Pid, PeerFault),
    Rejected(ConnectivityFault),
}

impl Faults {
    pub(in crate::engine) fn new(settings: &Settings) -> Self {
        let rejection_lifetime = settings.peer_timeout().max(MIN_REJECTION_LIFETIME);
        Self { rejection_lifetime, ..Self::default() }
    }

    pub(in crate::engine) fn tick(&mut self, elapsed: Duration) {
        self.now += elapsed;
        self.rejections.retain(|_, at| self.now - *at < self.rejection_lifetime);
    }

    pub(in crate::engine) fn handle_link(&mut self, pid: Pid, link: Link) {
        let peer = self.peers.entry(pid).or_default();
        peer.link = link;
        match link {
            Link::Up => peer.connection = None,
            Link::Down => peer.packet = None,
            Link::OneWay => {}
        }
    }

    pub(in crate::engine) fn handle_transport_fault(&mut self, fault: TransportFault) {
        match fault {
            TransportFault::Rejected(fault) => {
                self.rejections.insert(fault, self.now);
            }
            TransportFault::ConnectionFailed(pid, fault) => {
                let peer = self.peers.entry(pid).or_default();
                // Ignore the failed connection attempt if the link is up, or if the peer has
                // announced its shutdown. In both cases the attempt may have failed earlier and
                // been reported late, so recording it could replace newer information.
                let is_stale = peer.link == Link::Up || peer.connection == Some(PeerFault::Left);
                if !is_stale {
                    peer.connection = Some(fault);
                }
            }
        }
    }

    /// Records a fault if the protocol versions that a peer's packet announces do not overlap with
    /// this server's.
    pub(in crate::engine) fn handle_versions(&mut self, pid: Pid, peer: Versions) {
        let own = Versions::OWN;
        if own.overlaps(peer) {
            return;
        }
        let fault = PeerFault::ProtocolVersion {
            own: own.newest,
            peer: peer.newest,
            own_oldest: own.oldest,
            peer_oldest: peer.oldest,
        };
        self.peers.entry(pid).or_default().packet = Some(fault);
    }

    /// Records that a packet has arrived from a peer, and whether the packet reveals a fault of
    /// that peer, such as belonging to another cluster. `cluster` is the cluster that this server
    /// belongs to.
    pub(in crate::engine) fn handle_packet(
        &mut self,
        packet: &Packet,
        cluster: Option<ClusterId>,
        membership: &Membership,
        sessions: &Sessions,
    ) {
        let Some(peer) = self.peers.get_mut(&packet.from.pid) else { return };
        peer.last_contact = Some(self.now);
        peer.member = Some(packet.from.member);
        peer.packet = fault_of_sender(packet, cluster, membership, sessions);
    }

    /// Returns, for each peer, how long ago this server last received a packet from that peer.
    pub(in crate::engine) fn contacts(&self) -> BTreeMap<Pid, Duration> {
        let peers = self.peers.iter();
        peers.filter_map(|(pid, peer)| Some((*pid, self.now - peer.last_contact?))).collect()
    }

    /// Returns the current faults. Faults of servers that were removed from the cluster are
    /// omitted, even if the configuration file still lists those servers.
    pub(in crate::engine) fn current(&self, membership: &Membership) -> Vec<ConnectivityFault> {
        let of_peers = self.of_peers(membership);
        // A listed peer might be using a key that this server does not know in two cases. Either
        // the handshake with the peer fails, or the peer has announced its shutdown and may since
        // have restarted with a new key. In the second case no failed handshake is recorded,
        // because it would replace the peer's goodbye.
        let may_have_other_keys = |fault: &ConnectivityFault| {
            matches!(fault, ConnectivityFault::Peer(_, PeerFault::Handshake | PeerFault::Left))
        };
        let mut faults = Vec::new();
        for &fault in self.rejections.keys() {
            let is_relevant = match fault {
                ConnectivityFault::Peer(pid, PeerFault::NotListed) => {
                    membership.address(pid).is_none()
                }
                // Any stranger who connects to this server, such as a port scanner, can cause these
                // rejections. Report them only if one of the listed peers might be the one that
                // uses the wrong key.
                ConnectivityFault::UnlistedKey | ConnectivityFault::MissingKey => {
                    of_peers.iter().any(may_have_other_keys)
                }
                _ => true,
            };
            if is_relevant {
                faults.push(fault);
            }
        }
        faults.extend(of_peers);
        faults
    }

    fn of_peers(&self, membership: &Membership) -> Vec<ConnectivityFault> {
        let mut faults = Vec::new();
        for (&pid, peer) in &self.peers {
            let is_listed = membership.target.is_empty() || membership.address(pid).is_some();
            if !is_listed {
                continue;
            }
            if let Some(fault) = peer.fault(membership.member_at(pid)) {
                faults.push(ConnectivityFault::Peer(pid, fault));
            }
        }
        faults
    }
}

impl Peer {
    /// Returns the fault to report for this peer. If there are several, the most specific one is
    /// chosen. `member` is the member id that the log lists for this peer's pid.
    fn fault(&self, member: Option<MemberId>) -> Option<PeerFault> {
        // A peer that has lost its data comes back with a new member id. Once the membership lists
        // that id, the peer has rejoined and the `LostData` fault is outdated. The peer's next
        // packet would clear the fault, but two followers rarely exchange packets, so check for
        // this case here.
        let has_rejoined = self.packet == Some(PeerFault::LostData) && member == self.member;
        if self.packet.is_some() && !has_rejoined {
            return self.packet;
        }
        if self.connection.is_some() {
            return self.connection;
        }
        (self.link == Link::OneWay).then_some(PeerFault::OneWay)
    }
}

/// Returns why the sender of a packet cannot take part in this cluster, or `None` if the packet
/// shows no such fault.
fn fault_of_sender(
    packet: &Packet,
    cluster: Option<ClusterId>,
    membership: &Membership,
    sessions: &Sessions,
) -> Option<PeerFault> {
    if cluster.is_some() && packet.cluster.is_some() {
        return (cluster != packet.cluster).then_some(PeerFault::ForeignCluster);
    }
    if let Content::JoinRequest(request) = &packet.content
        && let Err(TooOld { cluster, program }) = sessions.check_version(request.version)
    {
        return Some(PeerFault::TooOld { cluster, program });
    }
    let member = membership.member_at(packet.from.pid)?;
    (member != packet.from.member).then_some(PeerFault::LostData)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::INSTANT;
    use crate::membership::tests::voters;

    const TWO: Pid = Pid::new(2);
    const FAILED: TransportFault = TransportFault::ConnectionFailed(TWO, PeerFault::Handshake);

    #[test]
    fn a_refusal_during_the_shutdown_of_a_peer_does_not_hide_its_goodbye() {
        let mut faults = Faults::new(&Settings::default());
        for fault in [PeerFault::Left, PeerFault::Refused] {
            faults.handle_transport_fault(TransportFault::ConnectionFailed(TWO, fault));
        }
        assert_eq!(
            faults.current(&voters(&[1, 2])),
            [ConnectivityFault::Peer(TWO, PeerFault::Left)]
        );
    }

    #[test]
    fn a_failed_connection_counts_only_until_the_link_is_up() {
        let membership = voters(&[1, 2]);
        let mut faults = Faults::new(&Settings::default());
        faults.handle_transport_fault(FAILED);
        assert_eq!(
            faults.current(&membership),
            [ConnectivityFault::Peer(TWO, PeerFault::Handshake)]
        );
        faults.handle_link(TWO, Link::Up);
        assert_eq!(faults.current(&membership), []);
        faults.handle_transport_fault(FAILED);
        assert_eq!(faults.current(&membership), [], "the report is older than the connection");
    }

    #[test]
    fn a_removed_server_has_no_fault() {
        let mut faults = Faults::new(&Settings::default());
        faults.handle_transport_fault(FAILED);
        assert_eq!(faults.current(&voters(&[1, 3])), []);
    }

    #[test]
    fn a_rejection_ends_unless_it_is_repeated() {
        let membership = voters(&[1, 2]);
        let rejection = ConnectivityFault::Peer(Pid::new(9), PeerFault::NotListed);
        let mut faults = Faults::new(&Settings::default());
        faults.handle_transport_fault(TransportFault::Rejected(rejection));
        faults.tick(MIN_REJECTION_LIFETIME - INSTANT);
        assert_eq!(faults.current(&membership), [rejection]);
        faults.tick(INSTANT);
        assert_eq!(faults.current(&membership), []);
    }
}
