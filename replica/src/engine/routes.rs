//! Through which servers packets travel.
//!
//! If two servers cannot exchange messages, others forward their packets. So the cluster works as long as a
//! majority is connected somehow.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_cluster::Pid;

use crate::engine::packet::Packet;
use crate::rules::Rule;

/// How long a way is used after the last packet that came along it.
const LIFETIME: Duration = Duration::from_secs(1);

/// How long packets also go the old way after a server has been connected again.
///
/// The server may not hear this one yet, and the transport takes a second to notice that. Or the new
/// connection first has to repeat what the old one has lost.
const OVERLAP: Duration = Duration::from_secs(3);

/// A way still works if a packet came along it within this time, which is longer than a heartbeat.
const FRESH: Duration = Duration::from_millis(150);

#[derive(Clone, Debug, Default)]
pub(crate) struct Routes {
    /// The servers that hear this one and are heard by it: `true`. The others were connected before.
    connected: BTreeMap<Pid, bool>,
    /// The ways to other servers.
    ways: BTreeMap<Pid, Way>,
}

/// A way to a server that is not connected with this one.
#[derive(Clone, Copy, Debug)]
struct Way {
    /// The connected server that forwards packets.
    neighbor: Pid,
    /// How many servers forward a packet.
    length: usize,
    /// How much longer the way is used.
    left: Duration,
    /// The time since the last packet that came along it.
    silence: Duration,
}

impl Routes {
    pub(crate) fn connect(&mut self, pid: Pid) {
        let is_new = self.connected.insert(pid, true).is_none();
        if let Some(way) = self.ways.get_mut(&pid) {
            way.left = if is_new { Duration::ZERO } else { OVERLAP };
        }
    }

    pub(crate) fn disconnect(&mut self, pid: Pid) {
        self.connected.entry(pid).and_modify(|is_connected| *is_connected = false);
        self.ways.retain(|to, way| (*to != pid || way.silence < FRESH) && way.neighbor != pid);
    }

    pub(crate) fn is_connected(&self, pid: Pid) -> bool {
        self.connected.get(&pid) == Some(&true)
    }

    /// Returns whether packets reach a server, directly or through others.
    pub(crate) fn reaches(&self, pid: Pid) -> bool {
        self.is_connected(pid) || self.ways.contains_key(&pid)
    }

    pub(crate) fn advance(&mut self, elapsed: Duration) {
        self.ways.retain(|_, way| {
            way.silence += elapsed;
            way.left = way.left.saturating_sub(elapsed);
            !way.left.is_zero()
        });
    }

    /// Learns from a packet how to reach its sender. The shortest way counts.
    pub(crate) fn learn(&mut self, packet: &Packet, neighbor: Pid) {
        let (origin, length) = (packet.from.pid, packet.passed.len());
        let is_useful = length > 0 && self.is_connected(neighbor) && !self.is_connected(origin);
        if is_useful && self.ways.get(&origin).is_none_or(|way| length <= way.length) {
            self.ways
                .insert(origin, Way { neighbor, length, left: LIFETIME, silence: Duration::ZERO });
        } else if let Some(way) = self.ways.get_mut(&origin).filter(|way| way.neighbor == neighbor)
        {
            way.silence = Duration::ZERO;
        }
    }

    /// Returns the servers to which a packet must go next. It visits no server twice.
    ///
    /// If the way is unknown, that is each connected server. Packets with much data wait until it is
    /// known: the answer to a small packet shows it.
    pub(crate) fn next_hops(&self, packet: &Packet) -> Vec<Pid> {
        let to = packet.to.pid;
        let way = self.ways.get(&to).map(|way| way.neighbor);
        if self.is_connected(to) {
            let is_own = packet.passed.is_empty();
            return [to].into_iter().chain(way.filter(|_| is_own)).collect();
        }
        let is_new = |pid: &Pid| {
            *pid != packet.from.pid && !packet.passed.contains(pid) || Rule::NeverReturn.is_off()
        };
        if let Some(neighbor) = way.filter(is_new) {
            return vec![neighbor];
        }
        let connected = self.connected.keys().copied().filter(|pid| self.is_connected(*pid));
        let mut hops: Vec<Pid> = connected.filter(is_new).collect();
        if packet.is_bulk() {
            hops.clear();
        }
        if packet.passed.is_empty() {
            // The state of a new connection is not known yet.
            hops.push(to);
        }
        hops
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::consensus::message::Sender;
    use crate::engine::packet::{Content, Receiver};
    use crate::entry::Position;
    use crate::membership::DiskId;

    fn pids(pids: &[u32]) -> Vec<Pid> {
        pids.iter().copied().map(Pid::new).collect()
    }

    fn packet(from: u32, to: u32, passed: &[u32]) -> Packet {
        let from = Sender { pid: Pid::new(from), disk: DiskId(1) };
        let content = Content::Received { snapshot: Position::default(), offset: 0 };
        let to = Receiver { pid: Pid::new(to), disk: None };
        Packet { cluster: None, from, to, passed: pids(passed), content }
    }

    #[test]
    fn packets_go_around_a_broken_connection() {
        let mut routes = Routes::default();
        pids(&[2, 3, 5]).into_iter().for_each(|pid| routes.connect(pid));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5]));
        routes.disconnect(Pid::new(5));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2, 3, 5]), "the way is unknown");
        routes.learn(&packet(5, 1, &[2, 3]), Pid::new(3));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[3]));
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]), "the way is shorter");
        routes.learn(&packet(5, 1, &[2, 3]), Pid::new(3));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]));
        routes.disconnect(Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[3, 5]));
    }

    #[test]
    fn a_connection_that_returns_is_not_trusted_at_once() {
        let mut routes = Routes::default();
        pids(&[2, 5]).into_iter().for_each(|pid| routes.connect(pid));
        routes.disconnect(Pid::new(5));
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        routes.connect(Pid::new(5));
        routes.advance(OVERLAP / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5, 2]));
        assert_eq!(routes.next_hops(&packet(3, 5, &[3])), pids(&[5]), "server 3 sends two copies");
        routes.advance(OVERLAP / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[5]));
    }

    #[test]
    pub(crate) fn packets_do_not_return() {
        let mut routes = Routes::default();
        pids(&[1, 2, 3, 4]).into_iter().for_each(|pid| routes.connect(pid));
        assert_eq!(routes.next_hops(&packet(1, 5, &[2])), pids(&[3, 4]));
        // Server 2 does not know the way any more, or it would not have sent the packet here.
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        assert_eq!(routes.next_hops(&packet(1, 5, &[2])), pids(&[3, 4]));
        assert_eq!(routes.next_hops(&packet(1, 5, &[3])), pids(&[2]));
    }

    #[test]
    fn an_unused_route_is_forgotten() {
        let mut routes = Routes::default();
        routes.connect(Pid::new(2));
        routes.learn(&packet(5, 1, &[2]), Pid::new(2));
        routes.advance(LIFETIME / 2);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2]));
        routes.advance(LIFETIME);
        assert_eq!(routes.next_hops(&packet(1, 5, &[])), pids(&[2, 5]));
    }
}
