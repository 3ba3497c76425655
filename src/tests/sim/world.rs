//! The servers, the network between them, and the faults of both.

mod phases;
mod sequels;
mod starvation;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::time::Duration;

use fastrand::Rng;

use self::sequels::Sequels;
use crate::id::Pid;
use crate::message::Envelope;
use crate::tests::sim::audit::Audit;
use crate::tests::sim::context::Context;
use crate::tests::sim::faults::Fault;
use crate::tests::sim::id::ProcessId;
use crate::tests::sim::mistakes::{Mistake, Stranger, Url};
use crate::tests::sim::network::SimNetwork;
use crate::tests::sim::plan::{NEVER, Plan, pick, up_to};
use crate::tests::sim::process::{Change, Process, Program};
use crate::tests::sim::runner::trace;
use crate::threads::stop::ending::Ending;
use crate::time::Time;
use crate::transport::memory::network::NetworkRoute;

/// The longest time to deliver one frame once the faults have ended. A window may hold only one
/// frame at a time, so the checks allow this much time for each frame.
const FRAME_TIME: Duration = Duration::from_millis(20);

/// The longest duration of a flood, in which an application sends at full speed.
const FLOOD: Duration = Duration::from_millis(100);

pub(super) struct World {
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    pub(super) network: SimNetwork,
    pub(super) audit: Audit,
    /// All running processes. Of several with the same pid, the last one owns the address.
    pub(super) processes: Vec<Process>,
    /// The finite program that the next process of each server runs, if any.
    pub(super) programs: BTreeMap<Pid, Program>,
    /// The mistake in the configuration of each server's next process, if any.
    pub(super) mistakes: BTreeMap<Pid, Mistake>,
    strangers: Vec<Stranger>,
    /// When to start each server that is not running.
    starts: Vec<(Pid, Time)>,
    /// When a server last exited, counting only exits after the faults have ended. Such a server
    /// normally does not start again, but its peers may still wait the linger time for it.
    last_exit: Option<Time>,
    /// The servers that started at least once.
    started: BTreeSet<Pid>,
    /// The smallest incarnation so far.
    smallest_id: ProcessId,
    /// The largest incarnation so far.
    largest_id: ProcessId,
    pub(super) next_fault: Time,
    sequels: Sequels,
    /// Whether the faults are over. From then on, the applications read and answer, but start no
    /// random traffic.
    healed: bool,
}

impl World {
    /// Draws a plan from the seed. `adapt` changes it for a scenario.
    pub(super) fn new(seed: u64, adapt: fn(Plan, &mut Rng) -> Plan) -> Self {
        let mut rng = Rng::with_seed(seed);
        let plan = adapt(Plan::draw(&mut rng), &mut rng);
        let mut starts = Vec::new();
        for pid in plan.pids() {
            let late = if rng.u32(..4) == 0 {
                up_to(&mut rng, plan.longest_fault)
            } else {
                Duration::ZERO
            };
            let at = if plan.late_starts { Time::START + late } else { Time::START };
            starts.push((pid, at));
        }
        Self {
            now: Time::START,
            starts,
            network: SimNetwork::new(rng.u64(..), &plan),
            rng,
            plan,
            audit: Audit::default(),
            processes: Vec::new(),
            programs: BTreeMap::new(),
            mistakes: BTreeMap::new(),
            strangers: Vec::new(),
            last_exit: None,
            started: BTreeSet::new(),
            smallest_id: 1_000,
            largest_id: 1_000,
            next_fault: Time::START,
            sequels: Sequels::default(),
            healed: false,
        }
    }

    /// Whether all servers run, and none is leaving.
    pub(super) fn all_healthy(&self) -> bool {
        self.processes.len() == self.plan.servers as usize
            && self.processes.iter().all(Process::is_open)
    }

    /// Runs until `done` returns `true` or the time is over. Returns whether it was done.
    fn run_until(&mut self, end: Time, done: impl Fn(&Self) -> bool) -> bool {
        let mut steps_now = 0;
        // The last action of the caller may have woken a thread.
        self.step();
        while !done(self) {
            let next = self.poll_timeout();
            if next > end {
                self.now = end;
                return false;
            }
            steps_now = if next > self.now { 0 } else { steps_now + 1 };
            assert!(steps_now < 500, "time stands still:\n{}", self.describe());
            self.now = self.now.max(next);
            self.step();
        }
        true
    }

    /// Runs until `done` returns `true`, which must happen within this time.
    #[track_caller]
    pub(super) fn expect_within(&mut self, time: Duration, done: impl Fn(&Self) -> bool) {
        let is_done = self.run_until(self.now + time, done);
        assert!(is_done, "timed out {}", self.describe());
    }

    fn poll_timeout(&self) -> Time {
        let threads = self.processes.iter().map(Process::poll_timeout);
        let applications = self.processes.iter().map(Process::application_due);
        let sources = self.processes.iter().map(Process::steady_traffic_due);
        let starts = self.starts.iter().map(|(_, at)| *at);
        let arrival = self.network.network.poll_timeout().unwrap_or(NEVER);
        let strangers = self.strangers.iter().map(|stranger| stranger.due);
        let others = threads.chain(applications).chain(sources).chain(starts).chain(strangers);
        others.fold(self.next_fault.min(self.sequels.due()).min(arrival), Time::min)
    }

    fn step(&mut self) {
        while let Some(due) = self.starts.iter().position(|(_, at)| *at <= self.now) {
            let (pid, _) = self.starts.remove(due);
            self.start(pid);
        }
        while let Some(header) = self.network.deliver(self.now) {
            let at = self.newest(header.to).expect("it listens");
            self.processes[at].handle_arrival(&header);
        }
        self.run_strangers();
        if self.now >= self.next_fault {
            self.inject_fault();
        }
        self.inject_sequels();
        self.run_processes();
        self.remove_ended();
        if self.healed {
            self.release_outboxes();
        }
    }

    fn run_strangers(&mut self) {
        for stranger in &mut self.strangers {
            let Some(frame) = stranger.poll_transmit(self.now) else { continue };
            if let Some(victim) = self.processes.iter_mut().rfind(|it| it.pid == stranger.victim) {
                victim.receive(frame);
            }
        }
    }

    /// Starts a `Stranger` that sends heartbeats to `victim`. The stranger claims the pid of either
    /// `peer` or the victim itself.
    pub(super) fn start_stranger(&mut self, victim: Pid, peer: Pid, until: Time) {
        self.largest_id += 1;
        let pids = pick(&mut self.rng, &[[peer, victim], [peer, victim], [victim, peer]]);
        self.strangers.push(Stranger::new(self.largest_id, pids, victim, self.now, until));
        self.network.has_had_mistakes = true;
    }

    /// Removes each peer that would block an outbox for ever, as the documentation of `OnOutage`
    /// advises. Once the faults are over, there are two such cases:
    ///
    /// - The peer has ended, and will not be restarted.
    /// - The peer has removed the sending server from its configuration, and the sending server has
    ///   not noticed.
    fn release_outboxes(&mut self) {
        for at in 0..self.processes.len() {
            for peer in self.processes[at].waits_for(self.now) {
                let will_start = self.starts.iter().any(|(pid, _)| *pid == peer);
                let pid = self.processes[at].pid;
                let process = self.newest(peer).map(|at| &self.processes[at]);
                let receives = process.is_some_and(|it| it.is_inbox_open() && it.lists(pid));
                let is_suspended = process.is_some_and(|it| it.suspended_until > self.now);
                let will_continue = process.is_some_and(Process::is_interrupted);
                if !will_start && !will_continue && !is_suspended && !receives {
                    self.processes[at].change(peer, Change::Remove(self.now), self.now);
                }
            }
        }
    }

    fn inject_fault(&mut self) {
        self.next_fault = self.now + up_to(&mut self.rng, self.plan.fault_interval);
        let Some(fault) = self.rng.choice(self.plan.faults.iter().copied()) else { return };
        let a = self.rng.u32(..self.plan.servers);
        let b = (a + self.rng.u32(1..self.plan.servers)) % self.plan.servers;
        let a = Pid::new(a + 1);
        let b = Pid::new(b + 1);
        let route = NetworkRoute { from: a, to: b };
        let until = self.now + up_to(&mut self.rng, self.plan.longest_fault);
        trace(self.now, format_args!("{fault:?} {a} {b} until {until:?}"));
        match fault {
            Fault::PartitionOneWay => self.network.cut(route, until),
            Fault::Partition => {
                self.network.cut(route, until);
                self.network.cut(route.reversed(), until);
            }
            Fault::Isolate => self.isolate(a, until),
            Fault::Stall => self.network.network.line(route).faults.stalled_until = until,
            Fault::Reset => {
                let loss = if self.rng.bool() { 1.0 } else { 0.5 };
                self.reset(a, b, loss);
            }
            Fault::Stranger => self.start_stranger(a, b, until),
            Fault::SuspendedEnding => self.begin_suspended_ending(a, b, until),
            Fault::CrashLoop => self.begin_crash_loop(a, b, until),
            _ => self.inject_process_fault(fault, a, b, until),
        }
    }

    pub(super) fn isolate(&mut self, pid: Pid, until: Time) {
        for other in self.plan.pids() {
            for route in both(pid, other) {
                self.network.cut(route, until);
            }
        }
    }

    /// Breaks the connections between two servers. Each frame in flight is lost with the
    /// probability `loss`.
    pub(super) fn reset(&mut self, a: Pid, b: Pid, loss: f64) {
        for route in both(a, b) {
            self.network.network.reset(route, loss);
        }
    }

    fn inject_process_fault(&mut self, fault: Fault, pid: Pid, peer: Pid, until: Time) {
        let Some(at) = self.newest(pid) else { return };
        let process = &mut self.processes[at];
        match fault {
            Fault::Blackhole => process.link_mut(peer).stuck = true,
            Fault::Kill => self.kill(pid, until),
            Fault::TakeOver => self.start(pid),
            Fault::Suspend => process.suspend(until, self.now),
            Fault::StopReading => process.app.busy_until = until,
            Fault::DropInbox => process.drop_inbox(&mut self.audit, self.now),
            Fault::Leave => process.leave(&mut self.audit),
            Fault::Finish => process.end_server(Ending::Finish, self.now),
            Fault::Drain if process.id.is_multiple_of(2) => process.drain_as_service(self.now),
            Fault::Drain => process.drain(until - self.now, self.now),
            Fault::DropServer => process.end_server(Ending::Drop, self.now),
            Fault::Panic => process.end_server(Ending::Panic, self.now),
            Fault::RemovePeer => process.change(peer, Change::Remove(until), self.now),
            Fault::Reroute => process.change(peer, Change::Reroute(Url::Right), self.now),
            Fault::Misconfigure => {
                let mut mistakes = vec![Mistake::ClusterName, Mistake::Key];
                if self.plan.pids().next() == Some(pid) {
                    mistakes.push(Mistake::RunsJob);
                }
                self.mistakes.insert(pid, pick(&mut self.rng, &mistakes));
                if self.rng.bool() {
                    process.end_server(Ending::Shutdown, self.now);
                } else {
                    self.kill(pid, until);
                }
            }
            Fault::ShutDown => {
                process.end_server(Ending::Shutdown, self.now);
                if self.rng.bool() {
                    process.flood_until_closed(self.now);
                }
            }
            _ => process.app.floods_until = self.now + up_to(&mut self.rng, FLOOD),
        }
    }

    /// Returns the index of the newest process of a server, which owns its address.
    pub(super) fn newest(&self, pid: Pid) -> Option<usize> {
        self.processes.iter().rposition(|process| process.pid == pid)
    }

    fn remove_ended(&mut self) {
        for pid in self.plan.pids() {
            let newest = self.newest(pid).map(|at| &self.processes[at]);
            let Some(ended) = newest.filter(|process| process.has_ended()) else { continue };
            let program = ended.app.program;
            let is_interrupted = ended.is_interrupted();
            let downtime = self.longest_downtime(pid);
            let start = self.now + up_to(&mut self.rng, downtime);
            self.kill(pid, start);
            // A server that runs a finite program restarts only if the program has work left. In
            // that case it restarts even after the faults have ended.
            let Some(program) = program else { continue };
            self.starts.retain(|(starting, _)| *starting != pid);
            if is_interrupted {
                self.programs.insert(pid, program);
                self.starts.push((pid, start));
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

    /// Ends all processes of a server. It starts again at `start`, unless the faults are over.
    pub(super) fn kill(&mut self, pid: Pid, start: Time) {
        for process in self.processes.iter_mut().filter(|process| process.pid == pid) {
            process.kill(&mut self.audit);
        }
        self.remove(|process| process.pid == pid);
        self.network.stop_listening(pid, self.now);
        if self.healed {
            self.last_exit = Some(self.now);
        } else {
            self.starts.push((pid, start));
        }
    }

    /// Makes a server that has ended or is about to end start again at this time, and no earlier.
    pub(super) fn start_again_at(&mut self, pid: Pid, start: Time) {
        self.starts.retain(|(starting, _)| *starting != pid);
        self.kill(pid, start);
    }

    fn run_processes(&mut self) {
        let Self { now, healed, .. } = *self;
        let (processes, mut context) = self.split();
        for process in processes.iter_mut().filter(|process| now >= process.suspended_until) {
            process.clock.set(process.own_time(now));
            if process.application_due() <= now {
                process.use_channels(&mut context);
            }
            process.send_steady_traffic(&mut context);
            process.add_removed_peer(healed, now);
            process.run(&mut context);
        }
    }

    /// Lets an application send an envelope at once, so that several in a row share a batch.
    pub(super) fn send(&mut self, pid: Pid, envelope: Envelope) {
        let at = self.newest(pid).expect("the server runs");
        let (processes, mut context) = self.split();
        processes[at].send(envelope, &mut context);
    }

    /// Borrows the processes together with their view of the world.
    fn split(&mut self) -> (&mut [Process], Context<'_>) {
        let Self { now, healed, plan, rng, network, audit, processes, .. } = self;
        (processes, Context { now: *now, healed: *healed, plan, rng, network, audit })
    }

    pub(super) fn start(&mut self, pid: Pid) {
        let id = self.draw_id(pid);
        trace(self.now, format_args!("{id} starts as {pid}"));
        let mut limits = self.plan.draw_limits(&mut self.rng);
        if self.plan.slow_heartbeat == Some(pid) {
            limits.heartbeat *= 15;
            limits.peer_timeout *= 12;
        }
        let mistake = self.mistakes.remove(&pid);
        let network = &mut self.network;
        let mut process = Process::start(pid, id, limits, mistake, &self.plan, network, self.now);
        process.has_predecessor = !self.started.insert(pid);
        process.app.program = self.programs.get(&pid).copied();
        if self.healed {
            process.app.heal(self.now);
        }
        self.processes.push(process);
        self.continue_crash_loop(pid);
    }

    /// Draws the incarnation of a new process. It is larger than all earlier ones, unless the plan
    /// lets the wall clock jump back. A process that takes over the address of a running process
    /// always gets a larger incarnation.
    fn draw_id(&mut self, pid: Pid) -> ProcessId {
        let alone = !self.processes.iter().any(|process| process.pid == pid);
        if self.plan.clock_jumps && alone && self.rng.bool() {
            self.smallest_id -= 1;
            return self.smallest_id;
        }
        self.largest_id += 1;
        self.largest_id
    }

    /// Removes all processes of each server except the newest.
    fn remove_replaced(&mut self) {
        let newest = self.plan.pids().filter_map(|pid| self.newest(pid));
        let newest: Vec<_> = newest.map(|at| self.processes[at].id).collect();
        self.remove(|process| !newest.contains(&process.id));
    }

    /// Kills each process with a mistake in its configuration, and starts a correct one.
    fn correct_mistakes(&mut self) {
        self.mistakes.clear();
        let mistaken = self.processes.iter().filter(|process| process.mistake.is_some());
        for pid in mistaken.map(|process| process.pid).collect::<Vec<_>>() {
            self.kill(pid, self.now);
        }
    }

    /// Returns all pairs `(from, to)` of running processes that belong to different servers.
    fn pairs(&self) -> impl Iterator<Item = (&Process, &Process)> {
        let all = self.processes.iter().flat_map(|from| repeat(from).zip(&self.processes));
        all.filter(|(from, to)| from.pid != to.pid)
    }

    fn pending(&self) -> usize {
        let links = self.processes.iter().flat_map(|from| repeat(from.id).zip(from.peers()));
        links.map(|(from, to)| self.audit.pending(from, to)).sum()
    }

    /// How many of the applications' envelopes are still waiting for their servers to take them.
    fn unsent(&self) -> usize {
        self.processes.iter().map(Process::unsent).sum()
    }

    fn is_quiet(&self) -> bool {
        self.starts.is_empty()
            && self.unsent() == 0
            && self.processes.iter().all(|process| process.app.asking.pending_answers() == 0)
            && self.pairs().all(|(from, to)| self.has_delivered_all(from, to))
            && self.is_connected()
    }

    /// Whether `from` has no envelope or question left to deliver to `to`. Also `true` if `to` has
    /// closed its inbox, because the envelopes then wait for its next process.
    fn has_delivered_all(&self, from: &Process, to: &Process) -> bool {
        let holds_up = |peer| self.held_up_until(from, peer).is_some();
        let will_ask = || to.is_open() && from.app.asking.will_ask(to.pid, to.id, holds_up);
        !to.is_inbox_open() || self.audit.pending(from.id, to.pid) == 0 && !will_ask()
    }

    /// If the calls of `from` to `peer` wait behind unanswered questions, returns when the first of
    /// those questions times out. Returns `None` while the peer's inbox has unread envelopes,
    /// because they may include such a question.
    ///
    /// Once all traffic has settled, only a timeout can close such a question, because no answer
    /// will come. There are three possible reasons:
    ///
    /// - The peer has ignored the question.
    /// - The answer was too large.
    /// - The peer dropped the answer when it removed `from` from its configuration, and the goodbye
    ///   that announced the removal was lost.
    fn held_up_until(&self, from: &Process, peer: Pid) -> Option<Time> {
        let has_unread = self.newest(peer).is_some_and(|at| self.processes[at].has_unread());
        if has_unread { None } else { from.blocked_until(peer, self.now) }
    }

    /// Whether all processes that are not leaving see each other as up.
    pub(super) fn is_connected(&self) -> bool {
        let mut open = self.pairs().filter(|(from, to)| from.is_open() && to.is_open());
        open.all(|(from, to)| to.peer_states.up(from.pid) == Some(from.id))
    }

    fn check_quiet(&mut self) {
        assert!(self.is_connected(), "not connected:\n{}", self.describe());
        for to in self.processes.iter().filter(|to| to.app.inbox.is_some() && to.is_inbox_open()) {
            for from in self.processes.iter().filter(|from| from.pid != to.pid) {
                self.audit.link(from.id, to.pid).check_quiet(to.id);
            }
        }
    }

    fn describe(&self) -> String {
        let describe = |from: &Process| {
            let peers = from.peers().map(|peer| {
                let pending = self.audit.pending(from.id, peer);
                let up = from.peer_states.up(peer);
                format!("[{peer}: {pending} pending, hears {up:?}]")
            });
            format!("{} {}\n", from.describe(), peers.collect::<String>())
        };
        let processes: String = self.processes.iter().map(describe).collect();
        format!("at {:?}, {:?}\n{processes}", self.now, self.plan)
    }
}

fn both(a: Pid, b: Pid) -> [NetworkRoute; 2] {
    [NetworkRoute { from: a, to: b }, NetworkRoute { from: b, to: a }]
}
