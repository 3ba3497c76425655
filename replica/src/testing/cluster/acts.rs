//! What happens to the processes, in the order of the virtual time.

use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use crate::engine::packet::Packet;
use crate::machine::StateMachine;
use crate::testing::cluster::{Cluster, RECONNECTION};
use crate::testing::network::vary;
use crate::testing::process::Worker;

/// Something that happens to a server.
#[derive(Debug)]
pub(super) enum Act {
    /// A message arrives from a peer. It may have been meant for an earlier process.
    Receive(Pid, Bytes),
    Turn,
    /// A worker of the process with this start number ends a job.
    Work(u64, Worker),
    /// The transport notices which connections work.
    NoticeLinks,
}

impl<M: StateMachine> Cluster<M> {
    pub(super) fn act(&mut self, pid: Pid, act: Act) {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&pid) else { return };
        let Some(process) = &mut server.process else { return };
        if server.suspended > now {
            return self.agenda.plan(server.suspended - now, (pid, act));
        }
        match act {
            Act::Receive(from, message) => {
                process.receive(from, message);
                self.turn(pid);
            }
            Act::NoticeLinks => self.update_links(pid),
            Act::Turn if server.next_turn <= now => {
                server.next_turn = Duration::MAX;
                match process.next_turn().checked_sub(now).filter(|left| !left.is_zero()) {
                    Some(left) => self.plan_turn(pid, left),
                    None => self.turn(pid),
                }
            }
            Act::Work(start, worker) if start == server.starts => self.work(pid, worker),
            // An earlier turn has replaced this one, or the process has ended.
            Act::Turn | Act::Work(..) => {}
        }
    }

    /// Returns whether the heartbeats of one transport reach another one.
    fn reaches(&self, from: Pid, to: Pid) -> bool {
        let sender = &self.servers[&from];
        let knows = sender.process.as_ref().is_some_and(|process| process.knows(to));
        knows && sender.suspended <= self.now() && self.network.connects(from, to)
    }

    fn update_links(&mut self, pid: Pid) {
        for peer in self.pids().into_iter().filter(|peer| *peer != pid) {
            let is_up = self.reaches(pid, peer) && self.reaches(peer, pid);
            let start = is_up.then_some(self.servers[&peer].starts);
            let server = self.server(pid);
            let Some(process) = &mut server.process else { return };
            if server.links.get(&peer).copied() == start {
                continue;
            }
            if server.links.remove(&peer).is_some() {
                process.engine.disconnected(peer);
            }
            if let Some(start) = start {
                server.links.insert(peer, start);
                process.engine.connected(peer);
            }
            self.wake(pid);
        }
    }

    /// Gives the engine of a server a turn.
    fn turn(&mut self, pid: Pid) {
        let now = self.now();
        let server = self.server(pid);
        let clock = server.clock(now);
        let Some(process) = &mut server.process else { return };
        let turn = process.turn(now, clock);
        let is_excluded = process.engine.exclusion().is_some();
        let next = process.next_turn() - now;
        server.note_reads();
        self.send(pid, turn.packets);
        if is_excluded {
            return self.kill(pid);
        }
        if turn.has_other_peers {
            self.notice_links(RECONNECTION);
        }
        for worker in turn.workers.into_iter().flatten() {
            self.plan_work(pid, worker, Duration::ZERO);
        }
        self.plan_turn(pid, next.max(Duration::from_micros(1)));
    }

    fn work(&mut self, pid: Pid, worker: Worker) {
        let server = self.server(pid);
        let start = server.starts;
        let Some(process) = &mut server.process else { return };
        let work = match process.work(worker) {
            Ok(work) => work,
            // The server stops when its disk fails.
            Err(_) if worker == Worker::Log => return self.kill(pid),
            Err(error) => panic!("server {pid} cannot restore its snapshot: {error}"),
        };
        let responses = work.responses.into_iter();
        server.responses.extend(responses.map(|(number, bytes)| ((start, number), bytes)));
        if work.has_more {
            self.plan_work(pid, worker, work.pause);
        }
        self.send(pid, work.packets);
        if work.is_urgent {
            self.turn(pid);
        }
    }

    fn send(&mut self, from: Pid, packets: Vec<(Pid, Packet)>) {
        let now = self.now();
        let server = self.servers.get_mut(&from);
        let Some(process) = server.and_then(|server| server.process.as_mut()) else { return };
        for (to, packet) in packets {
            let bytes = packet.to_bytes();
            let size = if packet.is_bulk() { bytes.len() } else { 0 };
            let wait = self.network.queue((from, to), size, now).filter(|_| process.knows(to));
            let Some(wait) = wait else {
                process.engine.returned(to);
                continue;
            };
            let copies = self.network.copies(from, to, &mut self.random);
            for bytes in std::iter::repeat_n(bytes, copies) {
                let delay = wait + self.network.latency(&mut self.random);
                self.agenda.plan(delay, (to, Act::Receive(from, bytes)));
            }
            #[cfg(test)]
            self.network.count(&packet, copies);
        }
    }

    fn plan_work(&mut self, pid: Pid, worker: Worker, pause: Duration) {
        let server = self.server(pid);
        let (start, delay) = (server.starts, server.delay(worker));
        self.agenda.plan(pause + vary(delay, &mut self.random), (pid, Act::Work(start, worker)));
    }

    /// Gives the engine a turn at once.
    pub(in crate::testing) fn wake(&mut self, pid: Pid) {
        if let Some(process) = &mut self.server(pid).process {
            process.wake();
            self.plan_turn(pid, Duration::ZERO);
        }
    }

    /// Looks after a delay, or earlier, whether the engine needs a turn.
    fn plan_turn(&mut self, pid: Pid, delay: Duration) {
        let at = self.now() + delay;
        let server = self.server(pid);
        if at < server.next_turn {
            server.next_turn = at;
            self.agenda.plan(delay, (pid, Act::Turn));
        }
    }

    /// Lets the transport of all servers notice which connections work.
    pub(super) fn notice_links(&mut self, delay: Duration) {
        for &pid in self.servers.keys() {
            self.agenda.plan(delay, (pid, Act::NoticeLinks));
        }
    }
}
