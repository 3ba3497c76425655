//! Chooses the next hop of a packet.
//!
//! If two servers cannot reach each other directly, other servers relay their packets. The cluster
//! therefore keeps working as long as a majority is connected, either directly or through relays.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::packet::Packet;
use crate::engine::settings::Settings;

#[derive(Debug)]
pub(super) struct Routes {
    settings: Settings,
    /// Whether the direct link to each peer works in both directions. Peers that were never
    /// connected have no entry.
    connected: BTreeMap<Pid, bool>,
    detours: BTreeMap<Pid, Detour>,
}

/// A route to a server through other servers.
#[derive(Clone, Copy, Debug)]
struct Detour {
    /// The first relay on the route. The direct link to this relay is always up, because
    /// `disconnect` removes a detour when the link to its first relay breaks.
    neighbor: Pid,
    /// The number of relays on the route.
    length: usize,
    /// The time until the detour expires.
    left: Duration,
    since_last_packet: Duration,
}

impl Routes {
    pub(super) fn new(settings: Settings) -> Self {
        Self { settings, connected: BTreeMap::new(), detours: BTreeMap::new() }
    }

    /// Records that the direct link to a peer is up.
    ///
    /// After a reconnect, packets for the peer are sent over both the direct link and the detour
    /// for three peer timeouts. This is because the new link may work in only one direction, and
    /// the transport takes one peer timeout to notice such a fault.
    pub(super) fn connect(&mut self, pid: Pid) {
        let is_new = self.connected.insert(pid, true).is_none();
        if let Some(detour) = self.detours.get_mut(&pid) {
            detour.left = if is_new { Duration::ZERO } else { 3 * self.settings.peer_timeout() };
        }
    }

    pub(super) fn disconnect(&mut self, pid: Pid) {
        if let Some(is_connected) = self.connected.get_mut(&pid) {
            *is_connected = false;
        }
        let recent = self.settings.heartbeat_interval() * 3 / 2;
        self.detours.retain(|to, detour| {
            (*to != pid || detour.since_last_packet < recent) && detour.neighbor != pid
        });
    }

    pub(super) fn is_connected(&self, pid: Pid) -> bool {
        self.connected.get(&pid) == Some(&true)
    }

    /// Returns whether packets reach a server, directly or through others.
    pub(super) fn reaches(&self, pid: Pid) -> bool {
        self.is_connected(pid) || self.detours.contains_key(&pid)
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.detours.retain(|_, detour| {
            detour.since_last_packet += elapsed;
            detour.left = detour.left.saturating_sub(elapsed);
            !detour.left.is_zero()
        });
    }

    /// Learns a route from a relayed packet. `neighbor` has delivered the packet, so the original
    /// sender can be reached through `neighbor`. If a detour to that sender is already known, the
    /// new one replaces it unless the new one is longer.
    pub(super) fn learn(&mut self, packet: &Packet, neighbor: Pid) {
        let origin = packet.from.pid;
        let length = packet.relays.len();
        let is_useful = length > 0 && self.is_connected(neighbor) && !self.is_connected(origin);
        if is_useful && self.detours.get(&origin).is_none_or(|detour| length <= detour.length) {
            let left = self.settings.peer_timeout();
            let detour = Detour { neighbor, length, left, since_last_packet: Duration::ZERO };
            self.detours.insert(origin, detour);
        } else if let Some(detour) =
            self.detours.get_mut(&origin).filter(|detour| detour.neighbor == neighbor)
        {
            detour.since_last_packet = Duration::ZERO;
        }
    }

    /// Returns the servers to send a packet to next. A packet is never forwarded to a server that
    /// it has already visited.
    ///
    /// If there is neither a direct link nor a known detour, the packet is flooded to all connected
    /// servers. Bulk packets are too large to flood. They get through only after a small packet has
    /// been flooded, and the response to that small packet has revealed a detour.
    pub(super) fn next_hops(&self, packet: &Packet) -> Vec<Pid> {
        let to = packet.to;
        let detour = self.detours.get(&to).map(|detour| detour.neighbor);
        if self.is_connected(to) {
            let is_own = packet.relays.is_empty();
            return match detour {
                Some(neighbor) if is_own => vec![to, neighbor],
                _ => vec![to],
            };
        }
        let is_new = |pid: &Pid| *pid != packet.from.pid && !packet.relays.contains(pid);
        if let Some(neighbor) = detour.filter(is_new) {
            return vec![neighbor];
        }
        let connected = self.connected.keys().copied().filter(|pid| self.is_connected(*pid));
        let mut hops: Vec<Pid> = connected.filter(is_new).collect();
        if packet.is_bulk() {
            hops.clear();
        }
        if packet.relays.is_empty() {
            // Also try the direct link. The link may already be up, even though the transport has
            // not reported it yet.
            hops.push(to);
        }
        hops
    }
}

#[cfg(test)]
impl Routes {
    pub(super) fn check_invariants(&self) {
        for (to, Detour { neighbor, .. }) in &self.detours {
            assert!(self.is_connected(*neighbor), "the detour to {to} begins with a broken link");
            assert_ne!(neighbor, to, "a detour takes the link that it avoids");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::packet::{ClockReading, Content, Fitness, JoinResponse};
    use crate::engine::tests::{peer, pids};
    use crate::id::Index;

    const LIFETIME: Duration = Duration::from_secs(1);
    const OVERLAP: Duration = Duration::from_secs(3);

    fn connected(peers: &[u32]) -> Routes {
        let mut routes = Routes::new(Settings::default());
        for pid in pids(peers) {
            routes.connect(pid);
        }
        routes
    }

    fn packet(from: u32, to: u32, relays: &[u32]) -> Packet {
        Packet {
            cluster: None,
            from: peer(from, 1),
            to: Pid::new(to),
            to_member: None,
            clock: ClockReading::default(),
            applied: Index(0),
            progress: Index(0),
            fitness: Fitness::Fit { priority: 0 },
            unlinked: Vec::new(),
            relays: pids(relays),
            relayed_keys: Vec::new(),
            content: Content::JoinResponse(JoinResponse::Pending),
        }
    }

    #[test]
    fn packets_go_around_a_broken_connection() {
        let mut routes = connected(&[2, 3, 5]);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5]));
        routes.disconnect(Pid::new(5));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2, 3, 5]), "the detour is unknown");
        routes.learn(&packet(5, 1, &[2, 3]), Pid::new(3));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[3]));
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]), "the detour is shorter");
        routes.learn(&packet(5, 1, &[2, 3]), Pid::new(3));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]));
        routes.disconnect(Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[3, 5]));
    }

    #[test]
    fn a_connection_that_returns_is_not_trusted_at_once() {
        let mut routes = connected(&[2, 5]);
        routes.disconnect(Pid::new(5));
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        routes.connect(Pid::new(5));
        routes.tick(OVERLAP / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5, 2]));
        assert_eq!(routes.next_hops(&packet(3, 5, &[3])), pids(&[5]), "server 3 sends two copies");
        routes.tick(OVERLAP / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5]));
    }

    #[test]
    fn packets_do_not_return() {
        let mut routes = connected(&[1, 2, 3, 4]);
        assert_eq!(routes.next_hops(&packet(1, 5, &[2])), pids(&[3, 4]));
        // Server 2 does not know the detour any more, or it would not have sent the packet here.
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[2])), pids(&[3, 4]));
        assert_eq!(routes.next_hops(&packet(1, 5, &[3])), pids(&[2]));
    }

    #[test]
    fn an_unused_route_is_forgotten() {
        let mut routes = connected(&[2]);
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        routes.tick(LIFETIME / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]));
        routes.tick(LIFETIME);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2, 5]));
    }
}
