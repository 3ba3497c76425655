//! The servers, the network between them, and the faults of both.

mod phases;

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

use crate::id::Pid;
use crate::sim::audit::{Audit, ProcessId};
use crate::sim::is_traced;
use crate::sim::network::SimNetwork;
use crate::sim::plan::{Plan, WallClock, draw_limits, up_to};
use crate::sim::process::{NEVER, Process};

/// The longest time to deliver one frame after the last fault. A window may hold only one frame, so
/// these times add up.
const EACH: Duration = Duration::from_millis(20);

/// The longest duration of a fault. It is longer than the peer timeout.
pub(super) const LONGEST: Duration = Duration::from_secs(8);

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    pub(super) network: SimNetwork,
    pub(super) audit: Audit,
    /// All running processes. Of several with the same pid, the last one has the address.
    pub(super) processes: Vec<Process>,
    /// When to start a process for the servers that have none.
    starts: Vec<(Pid, Duration)>,
    /// The servers that have ever started.
    started: BTreeSet<Pid>,
    /// The smallest and the largest incarnation so far.
    ids: (ProcessId, ProcessId),
    pub(super) next_fault: Duration,
    phase: Phase,
}

/// The parts of the world that a process uses.
pub(super) struct Context<'a> {
    pub(super) now: Duration,
    pub(super) rng: &'a mut Rng,
    pub(super) network: &'a mut SimNetwork,
    pub(super) audit: &'a mut Audit,
}

/// What the applications do, and whether faults happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Chaos,
    /// There are no more faults, and the applications only read.
    Calm,
}

impl World {
    /// Draws a plan from the seed. `adapt` changes it for a scenario.
    pub(super) fn new(seed: u64, adapt: fn(Plan, &mut Rng) -> Plan) -> Self {
        let mut rng = Rng::with_seed(seed);
        let plan = adapt(Plan::draw(&mut rng), &mut rng);
        let starts = (1..=plan.servers).map(|pid| {
            let late = if rng.u32(..4) == 0 { up_to(&mut rng, LONGEST) } else { Duration::ZERO };
            (Pid::new(pid), if plan.late_starts { late } else { Duration::ZERO })
        });
        Self {
            now: Duration::ZERO,
            starts: starts.collect(),
            network: SimNetwork::new(rng.u64(..), &plan),
            rng,
            plan,
            audit: Audit::default(),
            processes: Vec::new(),
            started: BTreeSet::new(),
            ids: (1_000, 1_000),
            next_fault: Duration::ZERO,
            phase: Phase::Chaos,
        }
    }

    /// Whether all servers run, and none is leaving.
    fn all_healthy(&self) -> bool {
        self.processes.len() == self.plan.servers as usize
            && self.processes.iter().all(Process::is_open)
    }

    /// Runs until `done` returns `true` or the time is over. Returns whether it was done.
    fn run_until(&mut self, end: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let mut moments_here = 0;
        // The last action of the caller may have woken a thread.
        self.step();
        while !done(self) {
            let next = self.poll_timeout();
            if next > end {
                self.now = end;
                return false;
            }
            moments_here = if next > self.now { 0 } else { moments_here + 1 };
            assert!(moments_here < 500, "time stands still:\n{}", self.describe());
            self.now = self.now.max(next);
            self.step();
        }
        true
    }

    fn poll_timeout(&self) -> Duration {
        let threads = self.processes.iter().map(Process::poll_timeout);
        let looks = self.processes.iter().map(Process::next_look);
        let starts = self.starts.iter().map(|(_, at)| *at);
        let arrival = self.network.network.poll_timeout().unwrap_or(NEVER);
        let others = threads.chain(looks).chain(starts);
        others.fold(self.next_fault.min(arrival), Duration::min)
    }

    fn step(&mut self) {
        self.start_due();
        while let Some(header) = self.network.deliver(self.now) {
            let at = self.newest(header.to).expect("it listens");
            self.processes[at].note_arrival(&header);
        }
        if self.now >= self.next_fault {
            self.inject_fault();
        }
        for at in 0..self.processes.len() {
            self.run_process(at);
        }
        self.remove_ended();
    }

    /// Returns the index of the newest process of a server, which has its address.
    pub(super) fn newest(&self, pid: Pid) -> Option<usize> {
        self.processes.iter().rposition(|process| process.pid == pid)
    }

    fn remove_ended(&mut self) {
        for pid in (1..=self.plan.servers).map(Pid::new) {
            let newest = self.newest(pid).map(|at| &self.processes[at]);
            if newest.is_some_and(Process::has_ended) {
                let late = up_to(&mut self.rng, LONGEST);
                self.kill(pid, self.now + late);
            }
        }
        self.remove(Process::has_ended);
    }

    /// Removes processes and closes their connections. The frames that they sent still arrive.
    fn remove(&mut self, is_gone: impl Fn(&Process) -> bool) {
        for link in self.processes.iter().filter(|it| is_gone(it)).flat_map(|it| &it.links) {
            self.network.network.remove(link.connection);
        }
        self.processes.retain(|process| !is_gone(process));
    }

    /// Ends all processes of a server. The server starts again later, unless all is calm.
    pub(super) fn kill(&mut self, pid: Pid, start: Duration) {
        for process in self.processes.iter_mut().filter(|process| process.pid == pid) {
            process.kill(&mut self.audit);
        }
        self.remove(|process| process.pid == pid);
        self.network.stop_listening(pid, self.now);
        if self.phase == Phase::Chaos {
            self.starts.push((pid, start));
        }
    }

    fn run_process(&mut self, at: usize) {
        let process = &mut self.processes[at];
        if process.is_paused(self.now) {
            return;
        }
        let mut context = Context {
            now: self.now,
            rng: &mut self.rng,
            network: &mut self.network,
            audit: &mut self.audit,
        };
        if process.next_look() <= self.now {
            process.use_channels(&self.plan, self.phase == Phase::Calm, &mut context);
        }
        process.relist(self.phase == Phase::Calm, self.now);
        process.run(&mut context);
    }

    fn start_due(&mut self) {
        let now = self.now;
        let starts = std::mem::take(&mut self.starts);
        let (due, later) = starts.into_iter().partition(|(_, at)| *at <= now);
        self.starts = later;
        let due: Vec<_> = due;
        due.into_iter().for_each(|(pid, _)| self.start(pid));
    }

    pub(super) fn start(&mut self, pid: Pid) {
        let id = self.draw_id(pid);
        if is_traced() {
            eprintln!("{:>12?} {id} starts as {pid}", self.now);
        }
        let limits = draw_limits(&mut self.rng, &self.plan);
        let network = &mut self.network;
        let mut process = Process::start(pid, id, limits, &self.plan, network, self.now);
        process.has_predecessor = !self.started.insert(pid);
        if self.phase == Phase::Calm {
            process.app.calm_down(self.now);
        }
        self.processes.push(process);
    }

    /// Draws the incarnation of a new process. If the process takes over an address, it gets the
    /// larger one.
    fn draw_id(&mut self, pid: Pid) -> ProcessId {
        let (smallest, largest) = &mut self.ids;
        let alone = !self.processes.iter().any(|process| process.pid == pid);
        if self.plan.clock == WallClock::SetBack && alone && self.rng.bool() {
            *smallest -= 1;
            return *smallest;
        }
        *largest += 1;
        *largest
    }

    /// Removes all processes of each server except the newest.
    fn remove_replaced(&mut self) {
        let newest: Vec<_> =
            (1..=self.plan.servers).filter_map(|pid| self.newest(Pid::new(pid))).collect();
        let newest: Vec<_> = newest.into_iter().map(|at| self.processes[at].id).collect();
        self.remove(|process| !newest.contains(&process.id));
    }

    /// Returns each process together with each process that it sends to.
    fn pairs(&self) -> impl Iterator<Item = (&Process, &Process)> {
        let others = |from: &Process| {
            let own = from.pid;
            self.processes.iter().filter(move |to| to.pid != own)
        };
        self.processes.iter().flat_map(move |from| others(from).map(move |to| (from, to)))
    }

    fn pending(&self) -> usize {
        let pending = self
            .processes
            .iter()
            .flat_map(|from| from.peers().map(move |peer| self.audit.pending(from.id, peer)));
        pending.sum()
    }

    /// How many envelopes the servers have not taken from their applications yet.
    fn unsent(&self) -> usize {
        self.processes.iter().map(Process::unsent).sum()
    }

    fn is_quiet(&self) -> bool {
        let listening = |(from, to): (&Process, &Process)| {
            !from.is_open() || !to.is_open() || to.peer_states.up(from.pid) == Some(from.id)
        };
        self.starts.is_empty()
            && self.unsent() == 0
            && self.processes.iter().all(|process| process.app.asking.owes() == 0)
            && self.pairs().all(|(from, to)| self.audit.pending(from.id, to.pid) == 0)
            && self.pairs().all(listening)
    }

    fn check_all(&mut self) {
        let Self { processes, audit, .. } = self;
        for from in &*processes {
            for to in processes.iter().filter(|to| to.pid != from.pid) {
                let staying = from.is_open() && to.is_open();
                let peer_process = to.peer_states.up(from.pid);
                assert!(
                    !staying || peer_process == Some(from.id),
                    "{} hears {peer_process:?}",
                    to.id
                );
                if to.is_inbox_open() {
                    audit.check_quiet(from.id, to.pid, to.id);
                }
            }
        }
    }

    fn describe(&self) -> String {
        let describe = |from: &Process| {
            let peers = from.peers().map(|peer| {
                let (pending, up) = (self.audit.pending(from.id, peer), from.peer_states.up(peer));
                format!("[{peer}: {pending} pending, hears {up:?}]")
            });
            format!("{} {}\n", from.describe(), peers.collect::<String>())
        };
        let processes: String = self.processes.iter().map(describe).collect();
        format!("at {:?}, {:?}\n{processes}", self.now, self.plan)
    }
}
