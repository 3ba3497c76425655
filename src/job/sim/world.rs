//! Starts, kills and restarts the processes of a scenario, and checks what they do.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use fastrand::Rng;
use harness::seeds::is_traced;

use crate::id::{Incarnation, IncarnationNumber, Pid};
use crate::job::credits::{WINDOW, weight};
use crate::job::protocol::SENT_DELAY;
use crate::job::sim::closure::{Closure, Message, State};
use crate::job::sim::network::Network;
use crate::job::sim::process::Process;
use crate::job::sim::scenario::{
    Expectation, Fault, Reading, Scenario, TIMEOUT, includes, index, up_to,
};
use crate::job::status::JobOutcome;
use crate::time::Time;

/// A process that runs for longer than this counts as hanging. A correct process may wait for the
/// whole timeout three times: to meet its peers, in an outage, and to exit. It may also be
/// suspended.
const LONGEST_JOB: Duration = TIMEOUT.saturating_mul(8);

const LONGEST_RESTART: Duration = Duration::from_secs(1);

pub(super) struct World<'a> {
    scenario: &'a Scenario,
    random: Rng,
    now: Time,
    network: Network<'a>,
    /// All processes that have ever run. Their incarnations count from 1.
    processes: Vec<Process<'a>>,
    supervisors: Vec<Supervisor>,
    kills: Vec<(Pid, Time)>,
    /// The most bytes that any inbox has held from one source, not counting that source's newest
    /// message.
    pub(super) largest_backlog: u64,
}

/// Tracks the successive processes of one server: when the next one starts, and the results so far.
#[derive(Default)]
struct Supervisor {
    /// The index of the server's running process in `World::processes`.
    current: Option<usize>,
    /// The start time of the running process, or of the next process if none is running. `None`
    /// once the server will run no more jobs.
    starts_at: Option<Time>,
    starts: usize,
    round: u32,
    retries: u32,
    results: Vec<JobOutcome>,
}

impl<'a> World<'a> {
    pub(super) fn new(scenario: &'a Scenario, random: Rng) -> Self {
        trace(Time::START, format_args!("{scenario:?}"));
        let mut supervisors = Vec::new();
        for server in &scenario.servers {
            supervisors
                .push(Supervisor { starts_at: Some(server.starts_at), ..Default::default() });
        }
        Self {
            scenario,
            random,
            now: Time::START,
            network: Network::new(scenario),
            processes: Vec::new(),
            supervisors,
            kills: scenario.kills.clone(),
            largest_backlog: 0,
        }
    }

    /// Runs until all servers have ended for good.
    pub(super) fn run(&mut self) {
        let mut quiet_steps = 0;
        while self.supervisors.iter().any(|supervisor| supervisor.starts_at.is_some()) {
            // Take longer steps while no server makes progress, so that timeouts pass quickly.
            let longest_step = Duration::from_millis(if quiet_steps < 3 { 20 } else { 300 });
            let step = up_to(longest_step, &mut self.random);
            self.now += step;
            quiet_steps += 1;

            while let Some(due) = self.kills.iter().position(|&(_, time)| time <= self.now) {
                let (pid, _) = self.kills.swap_remove(due);
                self.kill(pid);
            }
            self.network.step(step, self.now, &mut self.random);
            for pid in self.scenario.pids() {
                if self.scenario.is_suspended(pid, self.now) {
                    continue;
                }
                self.start_if_due(pid);
                if self.step(pid) {
                    quiet_steps = 0;
                }
            }
        }
    }

    fn start_if_due(&mut self, pid: Pid) {
        let supervisor = &mut self.supervisors[index(pid)];
        let is_due = supervisor.starts_at.is_some_and(|time| time <= self.now);
        if !is_due || self.network.is_listening(pid) {
            return;
        }
        let fault = self.scenario.server(pid).faults.get(supervisor.starts).copied().flatten();
        if fault.is_some_and(Fault::is_absence) {
            supervisor.starts_at = None;
            return;
        }
        supervisor.starts += 1;
        supervisor.starts_at = Some(self.now);
        supervisor.current = Some(self.processes.len());
        let incarnation = incarnation(self.processes.len() as u64 + 1);
        trace(self.now, format_args!("server {pid} starts as {incarnation:?}, with {fault:?}"));
        let ends = self.network.start(pid, incarnation, fault, &mut self.random);
        self.processes.push(Process::new(self.scenario, ends, supervisor.round, fault, self.now));
    }

    fn kill(&mut self, pid: Pid) {
        let supervisor = &mut self.supervisors[index(pid)];
        if supervisor.current.take().is_some() {
            trace(self.now, format_args!("server {pid} is killed"));
            self.network.kill(pid);
            supervisor.starts_at = Some(self.now + up_to(LONGEST_RESTART, &mut self.random));
        }
    }

    /// Runs the closure and the relay of server `pid` for one step, and checks the promises of
    /// `Job`. Returns whether the server has made progress.
    fn step(&mut self, pid: Pid) -> bool {
        let Supervisor { current: Some(current), starts_at: Some(started_at), .. } =
            self.supervisors[index(pid)]
        else {
            return false;
        };
        assert!(self.now < started_at + LONGEST_JOB, "server {pid} hangs");

        let process = &mut self.processes[current];
        let had_begun = process.has_called_closure;
        let had_inbox_ended = process.protocol().has_inbox_ended();
        let has_worked = had_begun && process.closure.run(self.now, &mut self.random);
        if process.closure.state == State::Crashed {
            self.kill(pid);
            if self.scenario.retries == 0 && self.random.bool() {
                self.supervisors[index(pid)].starts_at = None;
            }
            return true;
        }
        let has_relayed = self.processes[current].step(self.now, &mut self.random);
        let has_sent = self.network.take_envelopes(pid, self.now, &mut self.random);

        let process = &self.processes[current];
        if process.has_called_closure && !had_begun {
            trace(self.now, format_args!("server {pid} begins with {:?}", process.view()));
            self.check_beginning(process);
        }
        if process.protocol().is_running() {
            self.largest_backlog = self.largest_backlog.max(self.check_inbox_size(process));
            let has_inbox_ended = process.protocol().has_inbox_ended();
            if has_inbox_ended && !had_inbox_ended {
                self.check_inbox_end(process);
            }
            let may_be_closed = has_inbox_ended || process.protocol().discards_inbox();
            assert!(!process.closure.has_inbox_ended || may_be_closed, "the inbox ends early");
        }
        if let Some(result) = process.result.clone() {
            self.check_end(process);
            self.conclude(pid, result);
        }
        has_worked || has_relayed || has_sent
    }

    /// Ends a process, and plans the next round or a retry.
    fn conclude(&mut self, pid: Pid, result: JobOutcome) {
        trace(self.now, format_args!("server {pid} returns {result:?}"));
        self.network.shut_down(pid, self.now);
        let supervisor = &mut self.supervisors[index(pid)];
        let goes_on = if result.is_ok() {
            supervisor.round += 1;
            supervisor.round < self.scenario.rounds
        } else {
            supervisor.retries += 1;
            supervisor.retries <= self.scenario.retries
        };
        let pause = if self.random.bool() { Duration::ZERO } else { LONGEST_RESTART };
        supervisor.starts_at = goes_on.then(|| self.now + up_to(pause, &mut self.random));
        supervisor.current = None;
        supervisor.results.push(result);
    }

    /// Returns the closure of a server's last process.
    pub(super) fn closure(&self, pid: Pid) -> &Closure<'a> {
        &self.processes.iter().rfind(|process| process.pid == pid).unwrap().closure
    }

    /// Returns the process of `server` that takes part in the same run of the job as `process`.
    fn partner(&self, process: &Process<'_>, server: Pid) -> &Process<'a> {
        let number = process.view()[&server].number().unwrap().to_wire();
        &self.processes[number as usize - 1]
    }

    /// Checks promise 3 of `Job` when the closure of `process` is called. All servers must have the
    /// same manifest, and must have begun the job, so that they would notice a crash.
    fn check_beginning(&self, process: &Process<'_>) {
        for server in self.scenario.pids() {
            let partner = self.partner(process, server);
            assert_eq!(partner.manifest, process.manifest);
            assert!(partner.has_begun, "server {server} is still meeting");
        }
    }

    /// Checks that no source exceeds its window in the inbox of `process`, unless the two were in a
    /// deadlock. Returns the most unread bytes from one source, not counting its newest message.
    fn check_inbox_size(&self, process: &Process<'_>) -> u64 {
        let inbox = process.unread();
        let mut largest = 0;
        for source in self.scenario.pids() {
            let unread = inbox.iter().filter(|message| message.from == source);
            let all_but_newest: u64 = unread.rev().skip(1).map(|it| weight(it.size)).sum();
            let may_grow = || self.were_deadlocked(process, source);
            assert!(all_but_newest < WINDOW || may_grow(), "server {source} exceeds its credit");
            largest = largest.max(all_but_newest);
        }
        largest
    }

    /// Returns whether `reader` and `source` lie on a cycle of servers, each of which has at some
    /// time been stuck waiting for credit from the next one.
    fn were_deadlocked(&self, reader: &Process<'_>, source: Pid) -> bool {
        let mut ahead = BTreeSet::from([reader.pid]);
        for _ in self.scenario.pids() {
            for server in ahead.clone() {
                ahead.extend(&self.partner(reader, server).was_stuck_behind);
            }
        }
        ahead.contains(&source)
            && self.partner(reader, source).was_stuck_behind.contains(&reader.pid)
    }

    /// Checks promise 4 of `Job`: the inbox ends only after the last message of each source.
    fn check_inbox_end(&self, process: &Process<'_>) {
        for &source in &self.scenario.server(process.pid).sources {
            let source = self.partner(process, source);
            assert!(source.closure.has_dropped_outbox(), "the inbox ends early");
            if source.closure.state == State::Succeeded && !process.protocol().discards_inbox() {
                let unread = process.unread();
                let arrived = process.closure.read.iter().chain(&unread);
                assert_eq!(from(source, arrived), meant_for(process, source));
            }
            let is_slow = matches!(source.fault, Some(Fault::Error(_, time)) if time >= SENT_DELAY);
            let was_failing = source.closure.has_failed_with_outbox;
            assert!(!was_failing || is_slow, "an error looks like an end");
        }
    }

    fn check_end(&self, process: &Process<'_>) {
        // Even in a run that fails, a closure reads only messages of this run, without gaps.
        for server in self.scenario.pids().filter(|_| process.has_called_closure) {
            let source = self.partner(process, server);
            let read = from(source, &process.closure.read);
            assert!(meant_for(process, source).starts_with(&read), "the closure reads past a gap");
            assert!(read.is_empty() || source.view() == process.view(), "two runs mix");
        }
        self.check_origin_of_outcome(process);
        if matches!(self.scenario.expectation, Expectation::Blame(_, fault) if fault.is_absence()) {
            assert!(self.now - process.started_at < TIMEOUT * 3 / 2, "the timeout counts twice");
        }
        // Promise 2 of `Job`: a failure disconnects the inbox and the outbox. After a success, both
        // must be closed too.
        assert!(process.closure.has_inbox_ended && process.relay.is_outbox_closed());
        if process.result != Some(Ok(())) {
            return;
        }
        // Promise 1 of `Job`: this process has succeeded, so every closure must have succeeded, and
        // must have read every message that it wants.
        for server in self.scenario.pids() {
            let reader = self.partner(process, server);
            assert_eq!(reader.view(), process.view());
            assert_eq!(reader.closure.state, State::Succeeded);
            // It is enough to count the messages that the closure has read. The first check in this
            // method, which runs for each process, already shows that a closure skips none.
            let all = self.scenario.messages_for(server);
            let wanted = match self.scenario.server(server).reading {
                Reading::AtMost(count) => count.min(all),
                Reading::ToTheEnd | Reading::Counting => all,
            };
            assert_eq!(reader.closure.read.len(), wanted, "at server {server}");
        }
    }

    /// Checks that a closure's error fails only the processes of its own run. If the error spread
    /// to the next run, the retries would make each other fail forever.
    fn check_origin_of_outcome(&self, process: &Process<'_>) {
        let Some(Err(failure)) = &process.result else { return };
        if failure.to_string().contains("disk full") {
            let is_origin = |other: &Process<'_>| {
                other.closure.state == State::Failed
                    && other.view()[&process.pid] == process.view()[&process.pid]
            };
            assert!(self.processes.iter().any(is_origin), "{failure} in another run");
        }
    }

    /// Checks promises 2 and 3 of `Job` against the scenario's `Expectation`. If one server has a
    /// fault, the errors must name that server and the fault. If all faults are harmless, every job
    /// must succeed.
    pub(super) fn check_outcomes(&self) {
        let successes = vec![Ok(()); self.scenario.rounds as usize];
        for (pid, supervisor) in self.scenario.pids().zip(&self.supervisors) {
            let results = &supervisor.results[..];
            match self.scenario.expectation {
                Expectation::Anything => {}
                Expectation::Success => assert_eq!(results, successes, "at server {pid}"),
                Expectation::Blame(
                    culprit,
                    Fault::Crash(_) | Fault::NeverStarts | Fault::RunsNoJob,
                ) if pid == culprit => {}
                Expectation::Blame(culprit, fault) => {
                    let failure = results[0].as_ref().unwrap_err();
                    assert!(failure.to_string().contains(fault.symptom()), "{pid}: {failure}");
                    // If the server lists differ, each side blames the other.
                    assert!(failure.server == culprit || fault == Fault::OtherOrder, "{failure}");
                    if self.scenario.retries > 0 {
                        assert_eq!(results[1..], successes, "at server {pid}");
                    }
                }
            }
        }
    }
}

fn incarnation(number: u64) -> Incarnation {
    Incarnation::of(IncarnationNumber::from_wire(number).unwrap())
}

/// Returns the messages in `all` that come from the same server as `source`, whichever of that
/// server's processes has sent them.
fn from<'a>(source: &Process<'_>, all: impl IntoIterator<Item = &'a Message>) -> Vec<Message> {
    all.into_iter().filter(|message| message.from == source.pid).copied().collect()
}

fn meant_for(reader: &Process<'_>, source: &Process<'_>) -> Vec<Message> {
    let all = source.closure.messages.iter();
    all.filter(|message| includes(source.pid, message.to, reader.pid)).copied().collect()
}

fn trace(now: Time, step: fmt::Arguments<'_>) {
    if is_traced() {
        eprintln!("{now:>12?} {step}");
    }
}
