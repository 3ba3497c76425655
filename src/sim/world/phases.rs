//! The phases of a simulation: faults, the end of all faults, and the checks that follow.

use std::time::Duration;

use super::{EACH, Phase, World};
use crate::id::Pid;
use crate::sim::network::Traffic;
use crate::sim::plan::{Fault, HEARTBEAT, LINGER, PEER_TIMEOUT, Plan, WallClock, Windows};
use crate::sim::process::{NEVER, Process};
use crate::stats::PeerState;

impl World {
    /// Lets faults happen for a while, as the applications send envelopes.
    pub(in crate::sim) fn run_with_faults(&mut self) {
        self.run_until(self.plan.chaos, |_| false);
    }

    /// Runs for this time.
    pub(in crate::sim) fn run_for(&mut self, time: Duration) {
        self.run_until(self.now + time, |_| false);
    }

    /// Whether a server sees a peer as up.
    pub(in crate::sim) fn is_up(&self, pid: Pid, peer: Pid) -> bool {
        let process = self.newest(pid).map(|at| &self.processes[at]);
        process.is_some_and(|process| process.peer_states.up(peer).is_some())
    }

    /// How many times the running processes saw a peer go down.
    pub(in crate::sim) fn downs(&self) -> usize {
        self.processes.iter().map(|process| process.peer_states.downs).sum()
    }

    /// Ends all faults, and runs until everything has settled. This must take a bounded time and a
    /// bounded number of frames.
    pub(in crate::sim) fn heal(&mut self) {
        self.phase = Phase::Calm;
        self.next_fault = NEVER;
        self.remove_replaced();
        self.network.heal(self.now);
        self.starts.iter_mut().for_each(|(_, at)| *at = self.now);
        for process in &mut self.processes {
            process.paused_until = process.paused_until.min(self.now);
            process.app.calm_down(self.now);
        }
        self.network.traffic = Traffic::default();
        let owed: usize = self.processes.iter().map(|process| process.app.asking.owes()).sum();
        // A question in flight is answered twice at most.
        let on_way = if self.plan.questions { self.pending() * 2 } else { 0 };
        let pending = self.pending() + on_way + owed + self.unsent() * self.plan.servers as usize;
        let frames =
            u32::try_from(pending * (1 + self.plan.largest as usize / self.plan.frames.min))
                .unwrap();
        let deadline = self.now + self.recovery() + EACH * frames;
        assert!(self.run_until(deadline, Self::is_quiet), "not settled:\n{}", self.describe());
        self.check_traffic(pending);
    }

    /// The longest time from the last fault until everything has settled.
    fn recovery(&self) -> Duration {
        let Plan { faults, clock, .. } = &self.plan;
        // A stuck socket has to be replaced first. A process that was wrongly accepted has to fall
        // silent. A peer that ends blocks others until they notice that it is gone.
        let slow =
            [Fault::Stick, Fault::TakeOver, Fault::Unlist].iter().any(|it| faults.contains(it));
        let ending = self.processes.iter().any(|process| !process.is_open());
        let slow = slow || ending || *clock == WallClock::SetBack;
        if slow { PEER_TIMEOUT * 3 } else { HEARTBEAT * 2 }
    }

    /// Lets one machine sleep for an hour, with envelopes to it and from it in flight. Its network
    /// may be cut too. The other servers must see it as down, and keep trying to reach it.
    pub(in crate::sim) fn sleep(&mut self) {
        const HOUR: Duration = Duration::from_secs(3_600);
        let (asleep, wakes) = (self.rng.usize(..self.processes.len()), self.now + HOUR);
        let sleeper = self.processes[asleep].pid;
        let alone = self.rng.bool();
        if alone {
            self.isolate(sleeper, wakes);
        }
        self.processes.iter_mut().for_each(|process| process.app.extra_writes = 5);
        self.run_for(HEARTBEAT / 20);
        if alone && self.rng.bool() {
            // When it wakes, it still has to send the envelopes that it lingers for.
            self.processes[asleep].shut_down(false, self.now);
            self.run_for(HEARTBEAT / 20);
        }
        self.network.traffic = Traffic::default();
        self.processes[asleep].pause(wakes, self.now);
        self.run_until(wakes - HEARTBEAT, |_| false);
        for process in self.processes.iter().filter(|process| process.pid != sleeper) {
            let state = process.stats().peer(sleeper).map(|stats| stats.state);
            assert_eq!(state, Some(PeerState::Down), "{} at {sleeper}", process.pid);
        }
        let Traffic { heartbeats, attempts, .. } = self.network.traffic;
        assert!(heartbeats + attempts > 3_000, "{heartbeats} heartbeats, {attempts} attempts");
        self.run_until(wakes, |_| false);
    }

    /// Checks that healthy servers answer each other's questions within a heartbeat interval.
    pub(in crate::sim) fn check_questions(&mut self) {
        if !self.plan.questions {
            return;
        }
        let is_well = |process: &Process| process.is_open() && process.is_inbox_open();
        let well = |world: &Self| -> Vec<_> {
            let pairs = world.pairs().filter(|(from, to)| is_well(from) && is_well(to));
            pairs.map(|(from, to)| (from.id, to.pid)).collect()
        };
        let asked = well(self);
        for process in &mut self.processes {
            let peers = asked.iter().filter(|(from, _)| *from == process.id);
            let each = self.rng.u32(1..4);
            process.app.asking.inquiries = peers.map(|(_, to)| (*to, each)).collect();
            process.app.busy_until = self.now;
        }
        let is_answered = |process: &Process| !process.app.asking.is_inquiring();
        let done = self.run_until(self.now + HEARTBEAT, |world| {
            well(world).iter().all(|(from, _)| {
                world.processes.iter().filter(|it| it.id == *from).all(is_answered)
            })
        });
        assert!(done, "not answered:\n{}", self.describe());
        // The idle timeout may have closed an inbox meanwhile.
        for (from, to) in well(self) {
            let from = self.processes.iter().find(|process| process.id == from);
            let silent = from.and_then(|from| from.app.asking.silent.get(&to));
            assert_eq!(silent, None, "{to} failed to answer:\n{}", self.describe());
        }
    }

    /// Checks that idle servers exchange heartbeats and nothing else.
    pub(in crate::sim) fn idle(&mut self) {
        // First, the last acknowledgements have to arrive, and stuck sockets have to be replaced.
        self.run_for(HEARTBEAT * 5);
        self.network.traffic = Traffic::default();
        self.run_for(HEARTBEAT * 10);
        self.check_all();
        let traffic = self.network.traffic;
        if self.all_healthy() {
            assert_eq!(traffic.others, 0, "resent without need");
        }
        let lanes = u64::from(self.plan.servers * (self.plan.servers - 1));
        assert!(traffic.heartbeats <= lanes * 15, "{} heartbeats", traffic.heartbeats);
    }

    /// If all servers are healthy, checks that a few more envelopes arrive without drops or
    /// resends.
    pub(in crate::sim) fn check_delivery(&mut self) {
        if !self.all_healthy() {
            return;
        }
        let before = self.drops_and_resends();
        for process in &mut self.processes {
            process.app.extra_writes = 10;
        }
        // The applications have to write the envelopes first.
        self.run_for(HEARTBEAT / 10);
        let done = self.run_until(self.now + HEARTBEAT, Self::is_quiet);
        assert!(done, "not delivered:\n{}", self.describe());
        assert_eq!(self.drops_and_resends(), before, "dropped or resent");
    }

    /// Checks that nothing was dropped or resent so far.
    pub(in crate::sim) fn assert_no_drops_or_resends(&self) {
        assert_eq!(self.drops_and_resends(), 0, "dropped or resent:\n{}", self.describe());
    }

    /// How many envelopes were resent, or dropped because a peer was down.
    fn drops_and_resends(&self) -> u64 {
        let stats = self.processes.iter().flat_map(|process| process.stats().peers);
        let resent = u64::from(self.plan.windows != Windows::Various);
        stats.map(|stats| stats.dropped.peer_down + resent * stats.resent).sum()
    }

    /// Makes all servers leave, and checks that they end in a bounded time.
    pub(in crate::sim) fn leave(&mut self) {
        let unread = self.plan.joins_unread;
        let well = self.all_healthy() && !unread;
        if unread {
            let unlucky = self.rng.usize(..self.processes.len().max(1));
            self.processes.iter_mut().skip(unlucky).take(1).for_each(Process::stop_reading);
            self.processes.iter_mut().for_each(|process| process.app.extra_writes = 20);
            self.run_for(HEARTBEAT);
        }
        self.processes.iter_mut().for_each(|process| process.leave(&mut self.audit));
        // A server that misses a peer waits for the whole linger time.
        let timeout = if well { HEARTBEAT / 2 } else { LINGER + PEER_TIMEOUT };
        if !unread {
            return self.end_within(timeout);
        }
        // An application that does not read blocks the outboxes of its peers. Their linger time
        // starts only if the probes of the inbox let enough envelopes in, which has no deadline.
        if self.run_until(self.now + timeout * 3, |world| world.processes.len() <= 1) {
            // The last server waits until its peers count as down. Then it waits for the linger
            // time, which a probe can restart. The last frame of a peer is still in flight.
            return self.end_within(EACH + PEER_TIMEOUT + LINGER * 2);
        }
        let now = self.now;
        self.processes.iter_mut().for_each(|process| process.shut_down(false, now));
        let done = self.run_until(self.now + LINGER + PEER_TIMEOUT, Self::is_over);
        assert!(done, "not shut down:\n{}", self.describe());
    }

    /// Makes one server leave.
    pub(in crate::sim) fn part(&mut self, pid: Pid) {
        if let Some(at) = self.newest(pid) {
            self.processes[at].leave(&mut self.audit);
        }
    }

    /// Checks that all servers end within this time.
    pub(in crate::sim) fn end_within(&mut self, time: Duration) {
        let done = self.run_until(self.now + time, Self::is_over);
        assert!(done, "not ended:\n{}", self.describe());
    }

    fn is_over(&self) -> bool {
        self.processes.is_empty()
    }

    fn check_traffic(&self, pending: usize) {
        let traffic = self.network.traffic;
        let lanes = u64::from(self.plan.servers * (self.plan.servers - 1));
        let often = match self.plan.windows {
            Windows::Various => 20,
            Windows::Same(_) => 4,
        };
        // Large messages take many frames each.
        let bulk_bytes = if self.plan.is_bulk() { traffic.acknowledged_bytes } else { 0 };
        let fragments = bulk_bytes / self.plan.frames.min as u64;
        let most = 20 * lanes + often * pending as u64 + fragments;
        let others = traffic.others;
        assert!(others <= most, "{others} frames sent for {pending}:\n{}", self.describe());
        assert!(traffic.heartbeats <= most * 2, "{} heartbeats", traffic.heartbeats);
    }
}
