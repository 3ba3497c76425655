//! Faults that consist of several steps, such as a crash loop. The steps are scheduled together,
//! because independent random faults would rarely form these sequences.

use std::collections::BTreeMap;
use std::time::Duration;

use super::World;
use crate::id::Pid;
use crate::tests::sim::faults::Fault;
use crate::tests::sim::plan::{HEARTBEAT, LINGER, NEVER, pick, up_to};
use crate::tests::sim::runner::trace;
use crate::time::Time;
use crate::transport::memory::network::NetworkRoute;

/// The remaining steps of the multi-step faults that have begun.
#[derive(Default)]
pub(super) struct Sequels {
    steps: Vec<Step>,
    crash_loops: BTreeMap<Pid, CrashLoop>,
}

#[derive(Clone, Copy)]
struct Step {
    due: Time,
    fault: Fault,
    pid: Pid,
    peer: Pid,
}

#[derive(Clone, Copy)]
struct CrashLoop {
    /// The peer that the failing server cannot reach.
    peer: Pid,
    until: Time,
}

impl Sequels {
    pub(super) fn due(&self) -> Time {
        self.steps.iter().map(|step| step.due).fold(NEVER, Time::min)
    }
}

impl World {
    pub(super) fn inject_sequels(&mut self) {
        while let Some(at) = self.sequels.steps.iter().position(|step| step.due <= self.now) {
            let Step { fault, pid, peer, .. } = self.sequels.steps.remove(at);
            let until = self.now + up_to(&mut self.rng, self.plan.longest_fault);
            trace(self.now, format_args!("{fault:?} {pid} {peer} until {until:?}"));
            self.inject_process_fault(fault, pid, peer, until);
        }
    }

    /// Arranges for the server `pid` to be suspended while it is ending and still waits for `peer`.
    /// First, `peer` stops reading or is cut off, and `pid` floods its outboxes. Two later steps
    /// then end `pid` and, shortly afterwards, suspend it.
    pub(super) fn begin_suspended_ending(&mut self, pid: Pid, peer: Pid, until: Time) {
        let held_until = until + self.plan.longest_fault;
        if self.rng.bool() {
            self.inject_process_fault(Fault::StopReading, peer, pid, held_until);
        } else {
            self.network.cut(NetworkRoute { from: pid, to: peer }, held_until);
        }
        self.inject_process_fault(Fault::Flood, pid, peer, until);
        let endings =
            [Fault::Leave, Fault::Finish, Fault::DropServer, Fault::ShutDown, Fault::Drain];
        let fault = pick(&mut self.rng, &endings);
        let ends_at = self.now + up_to(&mut self.rng, HEARTBEAT);
        let suspends_at = ends_at + up_to(&mut self.rng, LINGER / 2);
        self.sequels.steps.push(Step { due: ends_at, fault, pid, peer });
        self.sequels.steps.push(Step { due: suspends_at, fault: Fault::Suspend, pid, peer });
    }

    /// Begins a crash loop of the server `pid` that lasts for several processes. Cuts the route to
    /// `peer`, so that each exit waits for that peer.
    pub(super) fn begin_crash_loop(&mut self, pid: Pid, peer: Pid, until: Time) {
        let until = until + self.plan.longest_fault * 3;
        self.network.cut(NetworkRoute { from: pid, to: peer }, until);
        self.sequels.crash_loops.insert(pid, CrashLoop { peer, until });
        self.continue_crash_loop(pid);
    }

    /// Lets the current process of a server fail soon, if it is in a crash loop.
    pub(super) fn continue_crash_loop(&mut self, pid: Pid) {
        let Some(CrashLoop { peer, .. }) = self.crash_loop(pid) else { return };
        let fault = pick(&mut self.rng, &[Fault::DropServer, Fault::Panic, Fault::ShutDown]);
        let due = self.now + up_to(&mut self.rng, HEARTBEAT);
        self.sequels.steps.push(Step { due, fault, pid, peer });
    }

    /// Returns how long a server may take to restart. In a crash loop the time is short, as if a
    /// process supervisor restarted the server at once.
    pub(super) fn longest_downtime(&self, pid: Pid) -> Duration {
        if self.crash_loop(pid).is_some() { HEARTBEAT / 5 } else { self.plan.longest_fault }
    }

    fn crash_loop(&self, pid: Pid) -> Option<CrashLoop> {
        self.sequels.crash_loops.get(&pid).copied().filter(|it| self.now < it.until)
    }
}
