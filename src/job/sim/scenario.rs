//! The scenario that is drawn from a seed before the simulation starts: each server's program, the
//! faults, and the expected outcome.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use crate::id::Pid;
use crate::job::credits::WINDOW;
use crate::job::protocol::{ROOT_CAUSE_TIMEOUT, SENT_DELAY};
use crate::job::roster::CRASH_TIMEOUT;
use crate::message::Recipient;
use crate::time::Time;

pub(super) const TIMEOUT: Duration = Duration::from_secs(15);

/// How long the operating system may keep a relay from running.
pub(super) const LONGEST_SCHEDULING_DELAY: Duration = Duration::from_secs(1);

pub(super) const LARGEST_MESSAGE: usize = WINDOW as usize * 2;

/// All servers start within this time.
const LATEST_START: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct Scenario {
    pub(super) expectation: Expectation,
    /// The servers, indexed by pid. Pids count from 0.
    pub(super) servers: Vec<Server>,
    /// How many jobs each server runs, one after the other.
    pub(super) rounds: u32,
    /// How many times each server repeats a failed job.
    pub(super) retries: u32,
    pub(super) has_run_ids: bool,
    pub(super) latency: Duration,
    pub(super) slow_link: Option<SlowLink>,
    pub(super) outages: Vec<Outage>,
    /// Which servers are killed, and when. A killed server restarts shortly afterwards.
    pub(super) kills: Vec<(Pid, Time)>,
    /// Which servers are suspended, and when. During a suspension, none of the server's threads
    /// run, and no new process of it starts.
    pub(super) suspensions: Vec<(Pid, Range<Time>)>,
    /// The maximum length of the error text in a `JobStatus`, in bytes. The simulated server
    /// rejects a status with a longer text as too large, as a real one with a small `max_message`
    /// would.
    pub(super) max_reason: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Expectation {
    /// All faults are harmless, such as an outage that ends in time, so every job must succeed.
    Success,
    /// The scenario has a single fault, which strikes the first run of the given server. All other
    /// servers must blame that server in their errors, and a retry of the job must succeed.
    Blame(Pid, Fault),
    /// There are too many faults to predict the outcomes.
    Anything,
}

#[derive(Debug)]
pub(super) struct Server {
    pub(super) starts_at: Time,
    pub(super) sources: Vec<Pid>,
    pub(super) style: Style,
    pub(super) reading: Reading,
    /// How long the closure needs for each message that it reads.
    pub(super) read_time: Duration,
    /// The recipient and the size of each message.
    pub(super) messages: Vec<(Recipient, usize)>,
    pub(super) outbox_capacity: usize,
    /// How many steps the closure takes at most between two turns of its relay.
    pub(super) speed: usize,
    /// The fault of each of the server's processes, in the order in which they start. Processes
    /// beyond the end of the list have no fault.
    pub(super) faults: Vec<Option<Fault>>,
    /// Whether a service has the server's port whenever no job has it: before the first job,
    /// between two jobs, after the last one, and after a crash.
    has_service: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Style {
    /// Sends everything, drops the outbox, and only then reads.
    SendFirst,
    /// Sends and reads on two threads.
    Threads,
    /// Sends one message for each message that it reads, and sends the rest when it has finished
    /// reading. If its inbox ends early, the closure sends fewer messages and reports no error.
    Forward,
}

/// Determines when a closure stops reading its inbox.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reading {
    ToTheEnd,
    /// Reads as many messages as it expects, and fails with a `RecvError` if the inbox ends early.
    Counting,
    /// Reads at most this many messages, in a job with `allow_unread`.
    AtMost(usize),
}

/// A fault of one process. `Error` and `Crash` strike after the given number of steps of the
/// closure, or just before the closure would return if it takes fewer steps.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The closure drops its outbox, cleans up for the given time, and returns an error.
    Error(u32, Duration),
    Crash(u32),
    /// The closure sends to a server that does not read from it.
    Misaddressed(Pid),
    /// The server rejects the closure's first message to a peer as too large.
    TooLarge,
    NeverReads,
    /// The closure expects one message more than it gets.
    Miscounts,
    KeepsOutbox,
    OtherOrder,
    NeverStarts,
    /// The server runs a service, and never starts its job.
    RunsNoJob,
}

impl Fault {
    /// Returns a text that each server's error message must contain if this fault strikes.
    pub(super) fn symptom(self) -> &'static str {
        match self {
            Self::Error(..) => "disk full",
            Self::Crash(_) => "is gone",
            Self::Misaddressed(_) => "sent a message to server",
            Self::TooLarge => "larger than the limit",
            Self::NeverReads => "unread",
            Self::Miscounts => "disconnected channel",
            Self::KeepsOutbox => "outlives",
            Self::OtherOrder => "the same configuration",
            Self::NeverStarts => "did not join",
            Self::RunsNoJob => "runs no job",
        }
    }

    /// Returns whether this fault keeps its server from ever taking part in a job.
    pub(super) fn is_absence(self) -> bool {
        matches!(self, Self::NeverStarts | Self::RunsNoJob)
    }
}

/// The one link whose bandwidth is limited. All other links have unlimited bandwidth.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLink {
    from: Pid,
    to: Pid,
    bytes_per_second: u32,
}

/// A period in which no packet from the server `from` reaches the server `to`.
#[derive(Debug)]
pub(super) struct Outage {
    pub(super) from: Pid,
    pub(super) to: Pid,
    pub(super) during: Range<Time>,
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
        let servers = pids(total).map(|pid| Server::draw(pid, &graph, random)).collect();
        let mut scenario = Self::without_faults(servers, random);
        scenario.rounds = random.u32(1..=3);
        if random.u8(..4) == 0 {
            let from = scenario.any_pid(random);
            let to = scenario.any_pid(random);
            scenario.slow_link = Some(SlowLink { from, to, bytes_per_second: 50 << 20 });
        }
        match random.u8(..6) {
            0 => scenario.add_harmless_outages(random),
            1 => scenario.add_harmless_suspension(random),
            2 | 3 => scenario.add_one_fault(random),
            _ => scenario.add_many_faults(random),
        }
        scenario
    }

    /// Draws a boss that hands out tasks on one thread, and reads the results slowly on another.
    /// Each of its two workers receives 16 times `WINDOW` bytes of tasks, and returns as many bytes
    /// of results.
    pub(super) fn draw_slow_boss(random: &mut Rng) -> Self {
        let [boss, first, second] = [0, 1, 2].map(Pid::new);
        let to = |pid| (Recipient::Peer(pid), WINDOW as usize / 4);
        let tasks = [to(first), to(second)].repeat(64);
        let mut servers = vec![
            Server::plain(vec![first, second], Style::Threads, tasks),
            Server::plain(vec![boss], Style::Forward, vec![to(boss); 64]),
            Server::plain(vec![boss], Style::Forward, vec![to(boss); 64]),
        ];
        servers[0].read_time = Duration::from_millis(if random.bool() { 2 } else { 100 });
        Self::without_faults(servers, random)
    }

    /// Draws a pipeline of three servers. The first fails halfway, and is slow to report its error.
    /// The second forwards the messages that it has received, and succeeds. The third expects more
    /// messages, so it fails with a `RecvError`. The job must still blame the first.
    pub(super) fn draw_failing_pipeline(random: &mut Rng) -> Self {
        let [source, middle, sink] = [0, 1, 2].map(Pid::new);
        let to = |pid| vec![(Recipient::Peer(pid), 100); 10];
        let mut servers = vec![
            Server::plain(Vec::new(), Style::SendFirst, to(middle)),
            Server::plain(vec![source], Style::Forward, to(sink)),
            Server::plain(vec![middle], Style::SendFirst, Vec::new()),
        ];
        let fault = Fault::Error(5, ROOT_CAUSE_TIMEOUT / 3);
        servers[0].faults.push(Some(fault));
        servers[2].reading = Reading::Counting;
        let expectation = Expectation::Blame(source, fault);
        Self { expectation, ..Self::without_faults(servers, random) }
    }

    /// Draws a source that sends 200 messages to a slow reader, and fails while most of them are
    /// still unread.
    pub(super) fn draw_failure_behind_backlog(random: &mut Rng) -> Self {
        let mut scenario = Self::burst(200, random);
        let fault = Fault::Error(u32::MAX, LONGEST_SCHEDULING_DELAY * 5);
        scenario.servers[0].faults.push(Some(fault));
        scenario.servers[1].speed = 1;
        scenario.servers[1].read_time = Duration::from_secs(1);
        scenario.expectation = Expectation::Blame(Pid::new(0), fault);
        scenario
    }

    /// Draws a burst of messages whose first one is too large.
    pub(super) fn draw_gap_before_burst(random: &mut Rng) -> Self {
        let mut scenario = Self::burst(5, random);
        scenario.servers[0].faults.push(Some(Fault::TooLarge));
        scenario.expectation = Expectation::Blame(Pid::new(0), Fault::TooLarge);
        scenario
    }

    /// Draws a reader that keeps up with a burst of messages.
    pub(super) fn draw_fast_reader(random: &mut Rng) -> Self {
        Self::burst(500, random)
    }

    /// Returns a scenario with two servers: one sends `count` small messages at once, and the other
    /// reads them.
    fn burst(count: usize, random: &mut Rng) -> Self {
        let [source, reader] = [0, 1].map(Pid::new);
        let mut servers = vec![
            Server::plain(Vec::new(), Style::SendFirst, vec![(reader.into(), 100); count]),
            Server::plain(vec![source], Style::SendFirst, Vec::new()),
        ];
        for server in &mut servers {
            server.outbox_capacity = count;
            server.speed = count;
        }
        Self::without_faults(servers, random)
    }

    /// Draws a server that receives 10 times `WINDOW` bytes over a fast link. Meanwhile, it sends 5
    /// times `WINDOW` bytes over a slow link, which takes 80 s. With some seeds, the server
    /// broadcasts its messages, so that they use both links.
    pub(super) fn draw_fast_flow_beside_slow_one(random: &mut Rng) -> Self {
        let [source, middle, sink] = [0, 1, 2].map(Pid::new);
        let windows = |count: usize, to| vec![(to, WINDOW as usize / 8); count * 8];
        let onwards = if random.bool() { sink.into() } else { Recipient::Broadcast };
        let mut servers = vec![
            Server::plain(vec![middle], Style::Threads, windows(10, middle.into())),
            Server::plain(vec![source], Style::Threads, windows(5, onwards)),
            Server::plain(vec![middle], Style::Threads, Vec::new()),
        ];
        for server in &mut servers {
            server.outbox_capacity = 100;
        }
        let slow_link = Some(SlowLink { from: middle, to: sink, bytes_per_second: 256 << 10 });
        Self { slow_link, ..Self::without_faults(servers, random) }
    }

    fn without_faults(servers: Vec<Server>, random: &mut Rng) -> Self {
        Self {
            expectation: Expectation::Success,
            servers,
            rounds: 1,
            retries: 0,
            has_run_ids: random.bool(),
            latency: Duration::from_millis([1, 30, 300][random.usize(..3)]),
            slow_link: None,
            outages: Vec::new(),
            kills: Vec::new(),
            suspensions: Vec::new(),
            max_reason: usize::MAX,
        }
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

    pub(super) fn is_suspended(&self, pid: Pid, now: Time) -> bool {
        self.suspensions.iter().any(|(server, during)| *server == pid && during.contains(&now))
    }

    /// Returns for how long a message of `size` bytes occupies a link.
    pub(super) fn transmission_time(&self, from: Pid, to: Pid, size: usize) -> Duration {
        match self.slow_link {
            Some(link) if link.from == from && link.to == to => {
                Duration::from_secs(size as u64) / link.bytes_per_second
            }
            _ => Duration::ZERO,
        }
    }

    /// Returns how many messages server `to` receives in a run without faults.
    pub(super) fn messages_for(&self, to: Pid) -> usize {
        self.pids().map(|from| self.messages_between(from, to)).sum()
    }

    fn messages_between(&self, from: Pid, to: Pid) -> usize {
        let messages = self.server(from).messages.iter();
        messages.filter(|&&(recipient, _)| includes(from, recipient, to)).count()
    }

    fn add_harmless_kills(&mut self, random: &mut Rng) {
        // A kill before the last server starts is harmless, because the job cannot have begun yet.
        let last_start = self.servers.iter().map(|server| server.starts_at).max().unwrap();
        for _ in 0..random.u8(..3) {
            self.kills.push((
                self.any_pid(random),
                Time::START + up_to(last_start.since_start(), random),
            ));
        }
    }

    /// Suspends one server for less than the timeout, or all of them for any time.
    fn add_harmless_suspension(&mut self, random: &mut Rng) {
        self.add_harmless_kills(random);
        let start = Time::START + up_to(LATEST_START * 2, random);
        if random.bool() {
            let during = start..start + up_to(TIMEOUT / 2, random);
            self.suspensions.push((self.any_pid(random), during));
            return;
        }
        let length = up_to(TIMEOUT * 2, random);
        for pid in self.pids() {
            // Real servers are not all suspended at the same moment.
            let start = start + up_to(LONGEST_SCHEDULING_DELAY, random);
            self.suspensions.push((pid, start..start + length));
        }
    }

    fn add_harmless_outages(&mut self, random: &mut Rng) {
        self.add_harmless_kills(random);
        let start = Time::START + up_to(LATEST_START * 2, random);
        let refuses = random.bool();
        let longest = if refuses { CRASH_TIMEOUT - LONGEST_SCHEDULING_DELAY } else { TIMEOUT / 2 };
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
        self.retries = u32::from(!fault.is_absence() && random.bool());
        if matches!(fault, Fault::Error(..)) {
            // A server shortens an error text that exceeds `max_reason` by cutting out its middle.
            // Keep `max_reason` large enough that the first half still contains the text of
            // `Fault::symptom`.
            self.max_reason = random.usize(2 * "failed: disk full…".len()..300);
        }
    }

    fn add_many_faults(&mut self, random: &mut Rng) {
        self.expectation = Expectation::Anything;
        self.retries = random.u32(..4);
        self.max_reason = random.usize(..300);
        let period = LATEST_START * random.u32(1..8);
        if random.bool() {
            let start = Time::START + up_to(period, random);
            let during = start..start + up_to(TIMEOUT * 2, random);
            self.suspensions.push((self.any_pid(random), during));
        }
        for _ in 0..random.u8(..4) {
            let pid = self.any_pid(random);
            let fault = random.bool().then(|| self.draw_fault(pid, random));
            self.servers[index(pid)].faults.push(fault);
        }
        for _ in 0..random.u8(..4) {
            self.kills.push((self.any_pid(random), Time::START + up_to(period, random)));
        }
        for _ in 0..random.u8(..4) {
            let start = Time::START + up_to(period, random);
            let is_permanent = random.u8(..4) == 0;
            let end = if is_permanent { Time::NEVER } else { start + up_to(TIMEOUT * 3, random) };
            self.add_outage(start..end, random.bool(), random);
        }
    }

    fn add_outage(&mut self, during: Range<Time>, refuses: bool, random: &mut Rng) {
        let from = self.any_pid(random);
        let to = self.any_pid(random);
        if random.bool() {
            self.outages.push(Outage { from: to, to: from, during: during.clone(), refuses });
        }
        self.outages.push(Outage { from, to, during, refuses });
    }

    /// Draws a fault that is certain to take effect on server `pid`. For example, `TooLarge` is
    /// drawn only if the server sends a message to a peer.
    fn draw_fault(&self, pid: Pid, random: &mut Rng) -> Fault {
        let longest_cleanup = if random.bool() { SENT_DELAY * 2 } else { ROOT_CAUSE_TIMEOUT / 3 };
        let cleanup = up_to(longest_cleanup, random);
        let steps = if random.bool() { 0 } else { random.u32(..30) };
        let mut faults = vec![
            Fault::Error(steps, cleanup),
            Fault::Error(random.u32(..30), cleanup),
            Fault::Crash(steps),
        ];
        if may_keep_outbox(pid, &self.server(pid).sources) {
            faults.push(Fault::KeepsOutbox);
        }
        let unlisted = Pid::new(99);
        let non_reader = self.pids().find(|&other| !self.server(other).sources.contains(&pid));
        faults.push(Fault::Misaddressed(non_reader.unwrap_or(unlisted)));
        if self.pids().any(|other| other != pid && self.messages_between(pid, other) > 0) {
            faults.push(Fault::TooLarge);
        }
        if !matches!(self.server(pid).reading, Reading::AtMost(_)) {
            faults.push(Fault::Miscounts);
            if self.messages_for(pid) > 0 {
                faults.push(Fault::NeverReads);
            }
        }
        if self.servers.len() > 1 {
            faults.extend([Fault::OtherOrder, Fault::NeverStarts, Fault::RunsNoJob]);
        }
        faults[random.usize(..faults.len())]
    }
}

impl Server {
    fn plain(sources: Vec<Pid>, style: Style, messages: Vec<(Recipient, usize)>) -> Self {
        Self {
            starts_at: Time::START,
            sources,
            style,
            reading: Reading::ToTheEnd,
            read_time: Duration::ZERO,
            messages,
            outbox_capacity: 2,
            speed: 10,
            faults: Vec::new(),
            has_service: false,
        }
    }

    fn draw(pid: Pid, graph: &[Vec<Pid>], random: &mut Rng) -> Self {
        let all = || pids(graph.len() as u32);
        let is_reader = |other: &Pid| graph[index(*other)].contains(&pid);
        let mut recipients = Vec::from_iter(all().filter(is_reader).map(Recipient::Peer));
        if all().all(|other| other == pid || is_reader(&other)) {
            recipients.push(Recipient::Broadcast);
        }
        let largest = [100, WINDOW as usize / 2, LARGEST_MESSAGE][random.usize(..3)];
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
        let reading = match random.u8(..5) {
            0 => Reading::AtMost(random.usize(..10)),
            1 | 2 => Reading::Counting,
            _ => Reading::ToTheEnd,
        };
        Self {
            starts_at: Time::START + up_to(LATEST_START, random),
            sources,
            style,
            reading,
            read_time: Duration::from_millis(if random.u8(..8) == 0 { 50 } else { 0 }),
            messages,
            outbox_capacity: random.usize(1..5),
            speed: random.usize(1..12),
            faults: Vec::new(),
            has_service: random.u8(..3) == 0,
        }
    }

    /// Returns whether a service has the server's port whenever no job has it.
    pub(super) fn serves_without_job(&self) -> bool {
        self.has_service || self.faults.contains(&Some(Fault::RunsNoJob))
    }
}

/// Returns whether server `pid` may keep its outbox until its inbox ends. A cycle of such servers
/// would wait for each other forever, so only a server whose sources all have lower pids may do so.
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
