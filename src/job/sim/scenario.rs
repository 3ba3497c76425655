//! What a seed decides in advance: the programs, the faults, and what should come of them.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::id::Pid;
use crate::job::credits::WINDOW;
use crate::job::roster::REFUSAL_TIMEOUT;
use crate::message::Recipient;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// How long the operating system may keep a relay from running.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// All servers start within this time.
const LATEST_START: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) expectation: Expectation,
    /// The pids count from 0, so that they are indexes too.
    pub(super) servers: Vec<Server>,
    /// How many jobs each server runs, one after the other.
    pub(super) rounds: u32,
    /// How many times each server repeats a failed job.
    pub(super) retries: u32,
    pub(super) has_run_ids: bool,
    pub(super) latency: Duration,
    pub(super) outages: Vec<Outage>,
    /// Each kills a process at some time. It restarts shortly afterwards.
    pub(super) kills: Vec<(Pid, Duration)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Expectation {
    /// All faults can be waited out, so every job succeeds.
    Success,
    /// Only the first process of this server has a fault. All others name it, and a retry succeeds.
    Blame(Pid, Fault),
    /// There are too many faults to predict the outcomes.
    Anything,
}

#[derive(Debug)]
pub(super) struct Server {
    pub(super) starts_at: Duration,
    pub(super) sources: Vec<Pid>,
    pub(super) style: Style,
    /// The recipient and the size of each message.
    pub(super) messages: Vec<(Recipient, usize)>,
    pub(super) outbox_capacity: usize,
    /// How many steps the closure takes at most between two turns of its relay.
    pub(super) speed: usize,
    /// The faults of its first processes.
    pub(super) faults: Vec<Option<Fault>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    /// Sends everything, drops the outbox, and only then reads.
    SendFirst,
    /// Sends and reads on two threads.
    Threads,
    /// Sends a message for each one that it reads, and the rest when the inbox has ended.
    Forward,
}

/// Faults with a number strike after as many steps of the closure, or just before it would return.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The closure drops its channels, cleans up for some time, and returns an error.
    Error(u32, Duration),
    Crash(u32),
    /// The closure sends to a server that does not read from it.
    Misaddressed(Pid),
    /// The server returns the first message to a peer.
    TooLarge,
    NeverReads,
    KeepsOutbox,
    OtherOrder,
    NeverStarts,
}

impl Fault {
    /// Returns a part of the error that all servers should report.
    pub(super) fn symptom(self) -> &'static str {
        match self {
            Self::Error(..) => "disk full",
            Self::Crash(_) => "is gone",
            Self::Misaddressed(_) => "sent a message to server",
            Self::TooLarge => "too large",
            Self::NeverReads => "unread",
            Self::KeepsOutbox => "outlives",
            Self::OtherOrder => "the same configuration",
            Self::NeverStarts => "did not join",
        }
    }
}

/// Nothing gets from one server to another.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) from: Pid,
    pub(super) to: Pid,
    pub(super) during: Range<Duration>,
    /// Whether a firewall refuses connections, instead of dropping their packets.
    pub(super) refuses: bool,
}

impl Scenario {
    pub(super) fn draw(random: &mut Rng) -> Self {
        let total = random.u32(1..=5);
        let density = random.f32();
        let mut graph = Vec::new();
        for _ in 0..total {
            graph.push(Vec::from_iter(pids(total).filter(|_| random.f32() < density)));
        }
        let mut scenario = Self {
            expectation: Expectation::Success,
            servers: pids(total).map(|pid| Server::draw(pid, &graph, random)).collect(),
            rounds: random.u32(1..=3),
            retries: 0,
            has_run_ids: random.bool(),
            latency: Duration::from_millis([1, 30, 300][random.usize(..3)]),
            outages: Vec::new(),
            kills: Vec::new(),
        };
        match random.u8(..3) {
            0 => scenario.add_harmless_faults(random),
            1 => scenario.add_one_fault(random),
            _ => scenario.add_many_faults(random),
        }
        scenario
    }

    pub(super) fn pids(&self) -> impl Iterator<Item = Pid> + use<> {
        pids(self.servers.len() as u32)
    }

    pub(super) fn server(&self, pid: Pid) -> &Server {
        &self.servers[index(pid)]
    }

    fn any_pid(&self, random: &mut Rng) -> Pid {
        Pid::new(random.u32(..self.servers.len() as u32))
    }

    /// Returns whether messages can get from one server to the other and back.
    pub(super) fn share_a_cycle(&self, a: Pid, b: Pid) -> bool {
        let steps = self.servers.len();
        self.leads(a, b, steps) && self.leads(b, a, steps)
    }

    fn leads(&self, from: Pid, to: Pid, steps: usize) -> bool {
        let sources = &self.server(to).sources;
        let is_indirect = || sources.iter().any(|&via| self.leads(from, via, steps - 1));
        sources.contains(&from) || steps > 1 && is_indirect()
    }

    fn add_harmless_faults(&mut self, random: &mut Rng) {
        // No job can begin before the last server starts.
        let last_start = self.servers.iter().map(|server| server.starts_at).max().unwrap();
        for _ in 0..random.u8(..3) {
            self.kills.push((self.any_pid(random), up_to(last_start, random)));
        }
        let start = up_to(LATEST_START * 2, random);
        let refuses = random.bool();
        let longest = if refuses { REFUSAL_TIMEOUT - LONGEST_PAUSE } else { TIMEOUT / 2 };
        for _ in 0..random.u8(..8) {
            let during = start..start + up_to(longest, random);
            self.add_outage(during, refuses, random);
        }
    }

    fn add_one_fault(&mut self, random: &mut Rng) {
        let culprit = self.any_pid(random);
        let fault = self.draw_fault(culprit, random);
        self.servers[index(culprit)].faults.push(Some(fault));
        self.expectation = Expectation::Blame(culprit, fault);
        self.retries = u32::from(fault != Fault::NeverStarts && random.bool());
    }

    fn add_many_faults(&mut self, random: &mut Rng) {
        self.expectation = Expectation::Anything;
        self.retries = random.u32(..4);
        let period = LATEST_START * random.u32(1..8);
        for _ in 0..random.u8(..4) {
            let pid = self.any_pid(random);
            let fault = random.bool().then(|| self.draw_fault(pid, random));
            self.servers[index(pid)].faults.push(fault);
        }
        for _ in 0..random.u8(..4) {
            self.kills.push((self.any_pid(random), up_to(period, random)));
        }
        for _ in 0..random.u8(..4) {
            let start = up_to(period, random);
            let is_permanent = random.u8(..4) == 0;
            let end = if is_permanent { Duration::MAX } else { start + up_to(TIMEOUT * 3, random) };
            self.add_outage(start..end, random.bool(), random);
        }
    }

    fn add_outage(&mut self, during: Range<Duration>, refuses: bool, random: &mut Rng) {
        let from = self.any_pid(random);
        let to = self.any_pid(random);
        if random.bool() {
            self.outages.push(Outage { from: to, to: from, during: during.clone(), refuses });
        }
        self.outages.push(Outage { from, to, during, refuses });
    }

    /// Draws a fault that is certain to strike this server.
    fn draw_fault(&self, pid: Pid, random: &mut Rng) -> Fault {
        let mut faults = vec![
            Fault::Error(random.u32(..30), up_to(Duration::from_millis(100), random)),
            Fault::Crash(random.u32(..30)),
        ];
        if may_keep_outbox(pid, &self.server(pid).sources) {
            faults.push(Fault::KeepsOutbox);
        }
        let unlisted = Pid::new(99);
        let non_reader = self.pids().find(|&other| !self.server(other).sources.contains(&pid));
        faults.push(Fault::Misaddressed(non_reader.unwrap_or(unlisted)));
        if self.pids().any(|other| other != pid && self.sends(pid, other)) {
            faults.push(Fault::TooLarge);
        }
        if self.pids().any(|other| self.sends(other, pid)) {
            faults.push(Fault::NeverReads);
        }
        if self.servers.len() > 1 {
            faults.extend([Fault::OtherOrder, Fault::NeverStarts]);
        }
        faults[random.usize(..faults.len())]
    }

    fn sends(&self, from: Pid, to: Pid) -> bool {
        self.server(from).messages.iter().any(|&(recipient, _)| includes(from, recipient, to))
    }
}

impl Server {
    fn draw(pid: Pid, graph: &[Vec<Pid>], random: &mut Rng) -> Self {
        let all = || pids(graph.len() as u32);
        let is_reader = |other: &Pid| graph[index(*other)].contains(&pid);
        let mut recipients = Vec::from_iter(all().filter(is_reader).map(Recipient::Peer));
        if all().all(|other| other == pid || is_reader(&other)) {
            recipients.push(Recipient::Broadcast);
        }
        let largest = [100, WINDOW as usize / 2, WINDOW as usize * 2][random.usize(..3)];
        let mut messages = Vec::new();
        for _ in 0..random.u8(..30) {
            if let Some(&recipient) = random.choice(&recipients) {
                messages.push((recipient, random.usize(..largest)));
            }
        }

        let sources = graph[index(pid)].clone();
        let style = match random.u8(..4) {
            0 => Style::Threads,
            1 | 2 if may_keep_outbox(pid, &sources) => Style::Forward,
            _ => Style::SendFirst,
        };
        Self {
            starts_at: up_to(LATEST_START, random),
            sources,
            style,
            messages,
            outbox_capacity: random.usize(1..5),
            speed: random.usize(1..12),
            faults: Vec::new(),
        }
    }
}

/// Servers that keep their outboxes until their inboxes end must not wait for each other.
fn may_keep_outbox(pid: Pid, sources: &[Pid]) -> bool {
    sources.iter().all(|&source| source < pid)
}

fn pids(total: u32) -> impl Iterator<Item = Pid> {
    (0..total).map(Pid::new)
}

pub(super) fn index(pid: Pid) -> usize {
    pid.as_u32() as usize
}

/// Returns whether `server` gets a message that `from` sends to this recipient.
pub(super) fn includes(from: Pid, recipient: Recipient, server: Pid) -> bool {
    match recipient {
        Recipient::Peer(peer) => peer == server,
        Recipient::Broadcast => server != from,
    }
}

pub(super) fn up_to(limit: Duration, random: &mut Rng) -> Duration {
    Duration::from_micros(random.u64(..=limit.as_micros() as u64))
}
