//! Adds the header to outgoing packets, relays packets for other servers, and decides which
//! incoming packets the engine handles.

mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_cluster::Pid;

use self::routes::Routes;
use super::packet::{ClockReading, Content, Eviction, Fitness, JoinResponse, Packet, PeerIdentity};
use super::settings::Settings;
use crate::consensus::{Body, Message, Raft};
use crate::id::{ClusterId, Index, MemberId};
use crate::membership::{Key, Membership};

/// Handles all incoming and outgoing packets. The router filters the incoming packets, so the rest
/// of the engine never sees one that is addressed to another member. If a packet comes from a
/// server outside the cluster, the router lets it through only if it is a join request or a
/// response to one.
#[derive(Debug)]
pub(super) struct Router {
    me: PeerIdentity,
    /// The cluster that this server belongs to, according to its log. While the log is empty, this
    /// is the cluster of the leader or candidate that has contacted the server.
    cluster: Option<ClusterId>,
    /// Whether this server has log entries of the cluster, or has begun to receive a snapshot from
    /// the cluster. Once this flag is set, `cluster` never changes, which keeps the data of two
    /// clusters from being mixed in one data directory.
    has_data: bool,
    clock: ClockReading,
    applied: Index,
    progress: Index,
    fitness: Fitness,
    /// The pid of each member that the log names, or that sent a packet.
    pids: BTreeMap<MemberId, Pid>,
    routes: Routes,
    /// The members that this server is not directly connected to.
    unlinked: Vec<MemberId>,
    /// For each other member, the peers to which that member has no direct connection, according to
    /// its latest packet. A member that is connected to all of its peers has no entry.
    unlinked_of_others: BTreeMap<MemberId, Vec<MemberId>>,
    outgoing: Vec<(Pid, Packet)>,
}

/// The peer that delivered a packet, and the keys that the transport accepts from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Neighbor<'a> {
    pub pid: Pid,
    pub keys: &'a [Key],
}

impl Router {
    pub(super) fn new(me: PeerIdentity, settings: Settings) -> Self {
        Self {
            me,
            cluster: None,
            has_data: false,
            clock: ClockReading::default(),
            applied: Index::ZERO,
            progress: Index::ZERO,
            // Announce this server as unhealthy until the engine's first turn has determined its
            // real state.
            fitness: Fitness::Unhealthy { has_space: true },
            pids: BTreeMap::from([(me.member, me.pid)]),
            routes: Routes::new(settings),
            unlinked: Vec::new(),
            unlinked_of_others: BTreeMap::new(),
            outgoing: Vec::new(),
        }
    }

    pub(super) fn pid(&self) -> Pid {
        self.me.pid
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Forgets which cluster this server belongs to, so that it can join another one. Does nothing
    /// once the server stores any data of the cluster.
    pub(super) fn leave_if_empty(&mut self) {
        if !self.has_data {
            self.cluster = None;
        }
    }

    pub(super) fn pid_of(&self, member: MemberId) -> Option<Pid> {
        self.pids.get(&member).copied()
    }

    /// Returns the pid of the current leader.
    pub(super) fn leader(&self, raft: &Raft) -> Option<Pid> {
        self.pid_of(raft.leader()?)
    }

    /// Returns the current and former members with this pid.
    pub(super) fn members_at(&self, pid: Pid) -> impl Iterator<Item = MemberId> {
        self.pids.iter().filter(move |(_, other)| **other == pid).map(|(id, _)| *id)
    }

    /// Returns whether packets reach a server, directly or through others.
    pub(super) fn reaches(&self, pid: Pid) -> bool {
        pid == self.me.pid || self.routes.reaches(pid)
    }

    /// Returns whether packets reach the server of a member.
    pub(super) fn reaches_member(&self, member: MemberId) -> bool {
        self.pid_of(member).is_some_and(|pid| self.reaches(pid))
    }

    /// Returns the broken links between members. A pair `(a, b)` means that member `a` has no
    /// direct connection to member `b`.
    pub(super) fn broken_links(&self) -> BTreeSet<(MemberId, MemberId)> {
        let mut links = BTreeSet::new();
        for (&member, unlinked) in
            self.unlinked_of_others.iter().chain([(&self.me.member, &self.unlinked)])
        {
            links.extend(unlinked.iter().map(|&other| (member, other)));
        }
        links
    }

    pub(super) fn tick(&mut self, elapsed: Duration, clock: ClockReading) {
        self.clock = clock;
        self.routes.tick(elapsed);
    }

    pub(super) fn handle_applied(&mut self, index: Index) {
        self.applied = index;
    }

    pub(super) fn handle_progress(&mut self, index: Index) {
        self.progress = index;
    }

    pub(super) fn handle_fitness(&mut self, fitness: Fitness) {
        self.fitness = fitness;
    }

    /// Returns how well this server could lead, as its packets currently announce it.
    pub(super) fn announced_fitness(&self) -> Fitness {
        self.fitness
    }

    pub(super) fn handle_connected(&mut self, pid: Pid) {
        self.routes.connect(pid);
    }

    pub(super) fn handle_disconnected(&mut self, pid: Pid) {
        self.routes.disconnect(pid);
    }

    pub(super) fn handle_membership(&mut self, membership: &Membership) {
        self.unlinked.clear();
        for (id, member) in &membership.members {
            self.cluster.get_or_insert(membership.cluster);
            self.has_data = true;
            self.pids.insert(*id, member.pid);
            if member.pid != self.me.pid && !self.routes.is_connected(member.pid) {
                self.unlinked.push(*id);
            }
        }
        self.unlinked_of_others.retain(|id, _| membership.members.contains_key(id));
    }

    /// Records that the member `from` has reported having no direct connection to the members in
    /// `unlinked`.
    pub(super) fn handle_unlinked(&mut self, from: MemberId, unlinked: &[MemberId]) {
        let mut unlinked = unlinked.to_vec();
        unlinked.retain(|id| self.pids.contains_key(id));
        unlinked.truncate(self.pids.len());
        if unlinked.is_empty() {
            self.unlinked_of_others.remove(&from);
        } else {
            self.unlinked_of_others.insert(from, unlinked);
        }
    }

    /// Decides what happens to an incoming packet. Returns the packet if this member must handle
    /// it. Otherwise the router relays it to its destination, answers it with a rejection, or drops
    /// it.
    pub(super) fn admit(&mut self, via: Neighbor, packet: Packet, raft: &Raft) -> Option<Packet> {
        let revoked = &raft.log().membership().revoked;
        if packet.from.pid == self.me.pid
            || packet.relayed_keys.iter().any(|key| revoked.contains(key))
        {
            return None;
        }
        self.routes.learn(&packet, via.pid);
        let is_for_me = packet.to == self.me.pid && packet.to_member == Some(self.me.member);
        if self.cluster.is_none() && is_for_me && proves_membership(&packet.content) {
            self.cluster = packet.cluster;
        }
        if !self.admits_sender(&packet, raft.committed_membership()) {
            return None;
        }
        if packet.to != self.me.pid {
            self.forward(via, packet);
            return None;
        }
        match packet.content {
            Content::JoinRequest(_) => self.forward_to_leader(via, &packet, raft),
            _ if !is_for_me => return None,
            Content::JoinResponse(_) => {}
            _ => {
                self.pids.entry(packet.from.member).or_insert(packet.from.pid);
            }
        }
        self.has_data |= matches!(packet.content, Content::InstallSnapshot(..));
        Some(packet)
    }

    /// Returns whether the sender of a packet may talk to this server. Two kinds of rejected
    /// senders get a response: a removed member is sent `Evict`, and a server of another cluster is
    /// sent `ForeignCluster`.
    fn admits_sender(&mut self, packet: &Packet, committed: &Membership) -> bool {
        let is_removed = committed.removed.contains(&packet.from.member);
        let is_same_cluster = self.cluster.zip(packet.cluster).map(|(own, other)| own == other);
        let rejection = match (&packet.content, is_same_cluster) {
            (Content::JoinResponse(_), _) => return !is_removed,
            // Do not answer an eviction with an eviction, or two removed members would exchange
            // them forever.
            (Content::Evict(_), _) if is_removed => return false,
            _ if is_removed => Content::Evict(Eviction::Removed),
            (_, Some(false)) => Content::JoinResponse(JoinResponse::ForeignCluster),
            (_, Some(true)) | (Content::JoinRequest(_), None) => return true,
            // Either this server or the sender belongs to no cluster. If this server has none, it
            // still relays packets that are addressed to others, because it may be the only path
            // between two voters. The destination will check the sender itself.
            (_, None) => return self.cluster.is_none() && packet.to != self.me.pid,
        };
        self.respond(packet.from, rejection);
        false
    }

    /// Forwards a copy of a join request to the leader, because only the leader can add a member,
    /// and the sender's configuration may not list the leader.
    fn forward_to_leader(&mut self, via: Neighbor, packet: &Packet, raft: &Raft) {
        let Some(leader) = self.leader(raft) else { return };
        let is_direct = via.pid == packet.from.pid;
        if leader != self.me.pid && is_direct {
            self.forward(via, Packet { to: leader, ..packet.clone() });
        }
    }

    fn forward(&mut self, via: Neighbor, mut packet: Packet) {
        packet.relays.push(self.me.pid);
        packet.relayed_keys.extend_from_slice(via.keys);
        self.outgoing.extend(self.route(packet));
    }

    pub(super) fn send(&mut self, to: MemberId, content: Content) {
        self.outgoing.extend(self.prepare(to, content));
    }

    /// Sends to all other members.
    pub(super) fn send_to_members(&mut self, membership: &Membership, content: &Content) {
        for &member in membership.members.keys() {
            self.send(member, content.clone());
        }
    }

    pub(super) fn respond(&mut self, to: PeerIdentity, content: Content) {
        let packet = self.packet(to.pid, Some(to.member), content);
        self.outgoing.extend(self.route(packet));
    }

    /// Sends a packet to the server with this pid, whatever its member id is.
    pub(super) fn send_to_pid(&mut self, to: Pid, content: Content) {
        let packet = self.packet(to, None, content);
        self.outgoing.extend(self.route(packet));
    }

    /// Returns the packets that [`send`](Self::send) would send, without sending them.
    pub(super) fn prepare(&self, to: MemberId, content: Content) -> Vec<(Pid, Packet)> {
        match self.pid_of(to) {
            Some(pid) if pid != self.me.pid => self.route(self.packet(pid, Some(to), content)),
            _ => Vec::new(),
        }
    }

    pub(super) fn poll_packets(&mut self) -> Vec<(Pid, Packet)> {
        std::mem::take(&mut self.outgoing)
    }

    fn packet(&self, to: Pid, to_member: Option<MemberId>, content: Content) -> Packet {
        Packet {
            cluster: self.cluster,
            from: self.me,
            to,
            to_member,
            clock: self.clock,
            applied: self.applied,
            progress: self.progress.max(self.applied),
            fitness: self.fitness,
            unlinked: self.unlinked.clone(),
            relays: Vec::new(),
            relayed_keys: Vec::new(),
            content,
        }
    }

    /// Returns a copy of the packet for each next hop.
    fn route(&self, mut packet: Packet) -> Vec<(Pid, Packet)> {
        let hops = self.routes.next_hops(&packet);
        if hops.len() > 1 {
            // The packet is sent to several neighbors at once. A packet is never forwarded to a
            // server in its `relays` list, so adding all of these neighbors now keeps them from
            // sending each other more copies.
            packet.relays.extend(&hops);
        }
        let copies = std::iter::repeat_n(packet, hops.len());
        hops.into_iter().zip(copies).collect()
    }
}

/// Returns whether a packet with this content proves that the sender's log lists the receiver as a
/// member. When a server that belongs to no cluster receives such a packet, the server adopts the
/// sender's cluster as its own.
///
/// A vote request counts as proof, so that a server with an empty log can vote. This matters if the
/// first leader of a new cluster fails before the other servers have all received the first entry.
/// Without the votes of those servers, the cluster might never elect another leader.
fn proves_membership(content: &Content) -> bool {
    use Body::{AppendEntries, Heartbeat, RequestVote};
    matches!(
        content,
        Content::Raft(Message {
            body: AppendEntries { .. } | Heartbeat { .. } | RequestVote { .. },
            ..
        }) | Content::Evict(_)
    )
}

#[cfg(test)]
impl Router {
    pub(super) fn check_invariants(&self, packets: &[(Pid, Packet)]) {
        assert!(self.cluster.is_some() || !self.has_data, "a member with data left its cluster");
        for (hop, packet) in packets {
            assert_ne!(*hop, self.me.pid, "a server sends to itself: {packet:?}");
        }
        self.routes.check_invariants();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::{Log, Round};
    use crate::encoding::Slice;
    use crate::engine::packet::{Chunk, JoinRequest};
    use crate::engine::tests::{follower, keys, peer, pids};
    use crate::id::{LogId, SessionId, SnapshotId, Term};
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    const CLUSTER: Option<ClusterId> = Some(ClusterId(0));
    const JOIN: Content =
        Content::JoinRequest(JoinRequest { challenge: None, bootstrap: None, version: 0 });
    const ORDINARY: Content =
        Content::Checksums(SessionId { member: MemberId(2), nonce: 0 }, Vec::new());
    const EVICT: Content = Content::Evict(Eviction::Removed);

    fn router(me: PeerIdentity, cluster: Option<ClusterId>) -> Router {
        Router { cluster, ..Router::new(me, Settings::default()) }
    }

    /// Returns a packet from server 2 to member 1.
    fn packet(cluster: Option<ClusterId>, from: u64, content: Content) -> Packet {
        router(peer(2, from), cluster).packet(Pid::new(1), Some(MemberId(1)), content)
    }

    /// Returns whether member 1 handles a packet, and its reply, if any. Member 9 is removed, and
    /// key "r" is revoked.
    fn admit(cluster: Option<ClusterId>, packet: Packet) -> (bool, Option<Packet>) {
        let membership =
            Membership { removed: [MemberId(9)].into(), revoked: keys("r"), ..voters(&[1, 2, 3]) };
        let raft = follower(Log::after(LogId::default(), Timestamp(0), membership.into()));
        let mut router = router(peer(1, 1), cluster);
        router.handle_connected(Pid::new(3));
        let via = Neighbor { pid: Pid::new(2), keys: &keys::<Vec<_>>("b") };
        let is_admitted = router.admit(via, packet, &raft).is_some();
        (is_admitted, router.poll_packets().pop().map(|(_, packet)| packet))
    }

    #[test]
    fn servers_outside_the_cluster_can_only_ask_to_join() {
        let foreign = Content::JoinResponse(JoinResponse::ForeignCluster);
        for (cluster, from, content, expected) in [
            (CLUSTER, 2, ORDINARY, (true, None)),
            (None, 5, JOIN, (true, None)),
            (None, 2, ORDINARY, (false, None)),
            (None, 2, EVICT, (false, None)),
            (Some(ClusterId(1)), 2, EVICT, (false, Some(foreign.clone()))),
            (CLUSTER, 9, ORDINARY, (false, Some(EVICT))),
            (CLUSTER, 9, JOIN, (false, Some(EVICT))),
            (CLUSTER, 9, EVICT, (false, None)),
            (CLUSTER, 9, foreign, (false, None)),
        ] {
            let packet = packet(cluster, from, content);
            let (is_admitted, response) = admit(CLUSTER, packet.clone());
            let response = response.map(|response| response.content);
            assert_eq!((is_admitted, response), expected, "{packet:?}");
        }
    }

    #[test]
    fn packets_for_another_member_from_the_own_pid_or_via_a_revoked_key_are_dropped() {
        let valid = packet(CLUSTER, 2, ORDINARY);
        for packet in [
            Packet { to_member: Some(MemberId(5)), ..valid.clone() },
            Packet { from: peer(1, 2), ..valid.clone() },
            Packet { relayed_keys: keys("cr"), ..valid },
        ] {
            assert_eq!(admit(CLUSTER, packet), (false, None));
        }
    }

    #[test]
    fn a_forwarded_packet_names_the_relay_and_the_keys_that_it_has_accepted() {
        let sent = Packet { to: Pid::new(3), ..packet(CLUSTER, 2, ORDINARY) };
        let forwarded = Packet { relays: pids(&[1]), relayed_keys: keys("b"), ..sent.clone() };
        for cluster in [CLUSTER, None] {
            assert_eq!(admit(cluster, sent.clone()), (false, Some(forwarded.clone())));
        }
    }

    #[test]
    fn a_new_server_adopts_only_a_cluster_that_treats_it_as_a_member() {
        let body = Body::Heartbeat { round: Round(1), matched: LogId::default(), commit: Index(0) };
        assert!(admit(None, packet(CLUSTER, 2, Content::Raft(Message { term: Term(1), body }))).0);
        assert!(!admit(None, packet(CLUSTER, 2, ORDINARY)).0);
    }

    #[test]
    fn a_member_with_entries_or_a_part_of_a_snapshot_never_leaves_its_cluster() {
        let mut routers = [(); 3].map(|()| router(peer(1, 1), CLUSTER));
        routers[1].handle_membership(&voters(&[1, 2]));
        let snapshot = SnapshotId { last: LogId { term: Term(1), index: Index(1) }, size: 1 };
        let chunk = Chunk { snapshot, attempt: 0, offset: 0 };
        let packet = packet(CLUSTER, 2, Content::InstallSnapshot(chunk, Slice(vec![0].into())));
        let via = Neighbor { pid: Pid::new(2), keys: &[] };
        routers[2].admit(via, packet, &follower(Log::default())).unwrap();
        for router in &mut routers {
            router.leave_if_empty();
        }
        assert_eq!(routers.map(|router| router.cluster()), [None, CLUSTER, CLUSTER]);
    }
}
