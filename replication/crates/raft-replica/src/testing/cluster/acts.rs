//! Runs the threads of all processes, in the order of the virtual time.

use std::time::Duration;

use bytes::Bytes;
use raft_cluster::Pid;

use super::Cluster;
use crate::machine::StateMachine;
use crate::membership::Key;
use crate::testing::network::vary;
use crate::testing::process::{Exit, Input, Worker};

/// Something that happens to a server.
#[derive(Debug)]
pub(super) enum Act {
    /// A packet arrives, with the pid and the key of its sender. The receiving server may have
    /// restarted since the packet was sent.
    Receive(Pid, Option<Key>, Bytes),
    Turn,
    /// A worker finishes its job. The number is the value of `Server::starts` when the job began,
    /// so that the act can be ignored if the server has restarted since.
    Work(u64, Worker),
    /// The transport notices the state of its link with a peer.
    NoticeLink(Pid),
}

impl<M: StateMachine> Cluster<M> {
    pub(super) fn act(&mut self, pid: Pid, act: Act) {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&pid) else { return };
        let Some(process) = &mut server.process else { return };
        if server.suspended_until > now {
            return self.agenda.plan(server.suspended_until - now, (pid, act));
        }
        match act {
            Act::Receive(from, key, bytes) if process.accepts(from, key.as_ref()) => {
                self.push(pid, Input::Packet(from, bytes));
            }
            Act::NoticeLink(peer) => self.update_link(pid, peer),
            Act::Turn if server.planned_turn <= now => {
                server.planned_turn = Duration::MAX;
                if process.next_turn <= now {
                    self.turn(pid);
                }
                self.plan_turn(pid);
            }
            Act::Work(start, Worker::Apply) if start == server.starts => {
                match server.continue_applying(now) {
                    Some(delay) => self.agenda.plan(delay, (pid, act)),
                    None => self.work(pid, Worker::Apply),
                }
            }
            Act::Work(start, worker) if start == server.starts => self.work(pid, worker),
            Act::Receive(..) | Act::Turn | Act::Work(..) => {}
        }
    }

    /// Passes an input to the engine of a server, if it runs.
    pub(super) fn push(&mut self, pid: Pid, input: Input) {
        if let Some(process) = &mut self.server(pid).process {
            process.inputs.push(input);
            self.wake(pid);
        }
    }

    /// Gives the engine a turn soon.
    pub(crate) fn wake(&mut self, pid: Pid) {
        let now = self.now();
        let server = self.server(pid);
        if let Some(process) = &mut server.process {
            process.next_turn = process.next_turn.min(now + server.turn_delay);
            self.plan_turn(pid);
        }
    }

    pub(super) fn end_process(&mut self, pid: Pid, exit: Exit) {
        // A process that stops by itself notifies its peers, so they notice quickly. A killed
        // process cannot do that.
        let delay = if exit == Exit::Killed {
            self.settings.peer_timeout() / 4
        } else {
            2 * self.network.delay
        };
        let server = self.server(pid);
        if server.process.take().is_some() {
            server.exits.push(exit);
            self.notice_links(pid, delay);
        }
    }

    fn turn(&mut self, pid: Pid) {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&pid) else { return };
        let Some(last_turn) = server.process.as_ref().map(|it| it.last_turn) else { return };
        let clocks = server.read_clocks(now, last_turn);
        let Some(process) = &mut server.process else { return };
        let output = process.turn(now, clocks);
        let stop = process.parts.engine.stopped();
        server.events.extend(output.events);
        for (id, result) in output.replies {
            let ticket = process.calls.remove(&id).expect("a call has one result");
            self.results.insert(ticket, result);
        }
        if let Some(peers) = output.peers {
            self.set_peers(pid, peers);
        }
        self.send(pid, output.packets);
        if let Some(stop) = stop {
            if let Some(process) = &mut self.server(pid).process {
                // Ignore any error in the final writes. The real runtime also reports only the
                // first cause of a stop.
                drop(process.finish());
            }
            return self.end_process(pid, Exit::Stopped(stop));
        }
        self.plan_work(pid, &Worker::ALL, Duration::ZERO);
        self.submit_commands(pid);
    }

    fn work(&mut self, pid: Pid, worker: Worker) {
        let server = self.servers.get_mut(&pid);
        let Some(process) = server.and_then(|server| server.process.as_mut()) else { return };
        let mut work = match process.end_work(worker) {
            Ok(work) => work,
            Err(Exit::MachineFailed(error)) if !self.expects_machine_failures => {
                panic!("server {pid} has stopped: {error}")
            }
            Err(exit) => return self.end_process(pid, exit),
        };
        process.complete(&mut work, self.agenda.now());
        self.plan_work(pid, &[worker], work.pause);
        if worker != Worker::LogMaintenance {
            self.send(pid, work.packets);
        }
        if work.is_urgent {
            self.wake(pid);
        }
        self.submit_commands(pid);
    }

    fn plan_work(&mut self, pid: Pid, workers: &[Worker], pause: Duration) {
        let Some(server) = self.servers.get_mut(&pid) else { return };
        for &worker in workers {
            let Some(process) = &mut server.process else { return };
            if process.begin_work(worker) {
                let delay = pause + vary(server.delay(worker), &mut self.random);
                self.agenda.plan(delay, (pid, Act::Work(server.starts, worker)));
            }
        }
    }

    /// Schedules the engine's next turn, unless a turn is already scheduled for the same time or
    /// earlier.
    fn plan_turn(&mut self, pid: Pid) {
        let server = self.server(pid);
        let next = server.process.as_ref().map_or(Duration::MAX, |process| process.next_turn);
        if next < server.planned_turn {
            server.planned_turn = next;
            self.agenda.plan(next.saturating_sub(self.now()), (pid, Act::Turn));
        }
    }
}
