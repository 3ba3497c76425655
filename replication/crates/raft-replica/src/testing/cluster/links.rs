//! Simulates the transport: which servers can reach each other, and how soon they notice that a
//! link has changed.

use std::collections::BTreeSet;
use std::time::Duration;

use raft_cluster::Pid;

use super::Cluster;
use super::acts::Act;
use crate::engine::Link;
use crate::engine::packet::Packet;
use crate::machine::StateMachine;
use crate::membership::Servers;
use crate::testing::process::Input;

impl<M: StateMachine> Cluster<M> {
    /// Breaks the connection from one server to another. The other direction still works.
    pub fn cut(&mut self, from: Pid, to: Pid) {
        self.network.cut(from, to);
        self.notice_link(from, to, self.settings.peer_timeout());
    }

    /// Repairs all connections.
    pub fn repair(&mut self) {
        for (from, to) in self.network.repair() {
            self.notice_link(from, to, self.connection_time());
        }
    }

    /// Repairs the connection from one server to another. The receiver reports the link as up at
    /// once. If the opposite direction is still broken, the receiver notices that only after the
    /// peer timeout.
    pub(crate) fn join(&mut self, from: Pid, to: Pid) {
        self.network.join(from, to);
        if self.reaches(from, to) {
            self.report_link(to, from, Link::Up);
        }
        self.agenda.plan(self.connection_time(), (from, Act::NoticeLink(to)));
        self.notice_link(from, to, self.settings.peer_timeout());
    }

    /// Suspends the process of a server, as `kill -STOP` does.
    pub(crate) fn suspend(&mut self, pid: Pid, time: Duration) {
        let until = self.now() + time;
        let server = self.server(pid);
        server.suspended_until = server.suspended_until.max(until);
        self.notice_links(pid, self.settings.peer_timeout());
        self.notice_links(pid, time + self.connection_time());
    }

    /// Returns whether packets from `from` currently arrive at `to`. Both servers must be running
    /// and accept each other's key, the sender must be connected to the receiver's current url, and
    /// the link must not be cut.
    pub(crate) fn reaches(&self, from: Pid, to: Pid) -> bool {
        let Some(sender) = self.process(from) else { return false };
        let Some(receiver) = self.process(to) else { return false };
        sender.peers.get(&to).is_some_and(|address| address.url == receiver.url)
            && sender.connecting_until.get(&to).is_none_or(|until| *until <= self.now())
            && sender.accepts(to, receiver.key.as_ref())
            && receiver.accepts(from, sender.key.as_ref())
            && self.network.connects(from, to)
    }

    pub(super) fn set_peers(&mut self, pid: Pid, peers: Servers) {
        let connected_at = self.now() + self.connection_time();
        let Some(process) = &mut self.server(pid).process else { return };
        let urls: BTreeSet<_> =
            peers.values().map(|peer| &peer.url).chain([&process.url]).collect();
        assert_eq!(urls.len(), peers.len() + 1, "server {pid} uses a url twice: {peers:?}");
        let all = peers.keys().chain(process.peers.keys()).copied();
        let changed: BTreeSet<Pid> =
            all.filter(|peer| peers.get(peer) != process.peers.get(peer)).collect();
        for (peer, address) in &peers {
            if process.peers.get(peer).is_some_and(|before| before.url != address.url) {
                process.connecting_until.insert(*peer, connected_at);
            }
        }
        process.links.retain(|peer, _| peers.contains_key(peer));
        process.peers = peers;
        for peer in changed {
            self.notice_link(pid, peer, self.connection_time());
        }
    }

    pub(super) fn send(&mut self, from: Pid, mut packets: Vec<(Pid, Packet)>) {
        if let Some(observer) = &self.observer {
            observer(self, from, &mut packets);
        }
        for (to, packet) in packets {
            if self.transmit(from, to, &packet).is_none() {
                self.push(from, Input::Undeliverable(to));
            }
        }
    }

    /// Sends a packet over the simulated network. Returns `None` if the transport hands the packet
    /// back as undeliverable, because the link is not up or the lane has no space. A packet that is
    /// silently lost counts as sent.
    fn transmit(&mut self, from: Pid, to: Pid, packet: &Packet) -> Option<()> {
        let sender = self.process(from)?;
        let &(_, start) = sender.links.get(&to).filter(|(link, _)| *link == Link::Up)?;
        if !self.reaches(from, to) || self.servers[&to].starts != start {
            return Some(());
        }
        let key = sender.key.clone();
        let bytes = packet.encode();
        let now = self.now();
        let delay =
            self.network.transmit((from, to), packet, bytes.len(), now, &mut self.random)?;
        for _ in 0..self.network.copies(&mut self.random) {
            let delay = delay + self.network.lateness(&mut self.random);
            self.agenda.plan(delay, (to, Act::Receive(from, key.clone(), bytes.clone())));
        }
        Some(())
    }

    pub(super) fn update_link(&mut self, pid: Pid, peer: Pid) {
        let link = if !self.reaches(peer, pid) || self.servers[&peer].suspended_until > self.now() {
            Link::Down
        } else if self.reaches(pid, peer) {
            Link::Up
        } else {
            Link::OneWay
        };
        self.report_link(pid, peer, link);
    }

    fn report_link(&mut self, pid: Pid, peer: Pid, link: Link) {
        let start = self.servers.get(&peer).map_or(0, |server| server.starts);
        let Some(process) = &mut self.server(pid).process else { return };
        let before = match link {
            Link::Down => process.links.remove(&peer),
            Link::Up | Link::OneWay => process.links.insert(peer, (link, start)),
        };
        if before.is_some_and(|(_, known)| known != start || link == Link::Down) {
            self.push(pid, Input::Link(peer, Link::Down));
        }
        if link != Link::Down && before != Some((link, start)) {
            self.push(pid, Input::Link(peer, link));
        }
    }

    /// Schedules a check of every link of the server `pid`, at both ends, after `delay`.
    pub(super) fn notice_links(&mut self, pid: Pid, delay: Duration) {
        for peer in self.pids() {
            self.notice_link(pid, peer, delay);
        }
    }

    fn notice_link(&mut self, one: Pid, other: Pid, delay: Duration) {
        if one != other {
            self.agenda.plan(delay, (one, Act::NoticeLink(other)));
            self.agenda.plan(delay, (other, Act::NoticeLink(one)));
        }
    }

    /// Returns how long it takes to establish a connection: the wait for the next attempt, plus the
    /// handshake.
    fn connection_time(&self) -> Duration {
        Duration::from_millis(50) + 6 * self.network.delay
    }
}
