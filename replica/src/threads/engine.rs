//! The thread of the engine.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, Sender, select_biased};
use raft_cluster::{Envelope, Pid};

use crate::engine::changes::Refusal;
use crate::engine::jobs::{ApplyJob, Done, LogJob, SnapshotJob};
use crate::engine::packet::Packet;
use crate::engine::{Engine, Output};
use crate::entry::Timestamp;
use crate::event::Event;
use crate::membership::Membership;
use crate::threads::network::Network;
use crate::threads::{Common, Failure, Input};

/// How many messages, events and inputs a turn takes at most of each.
const TURN: usize = 1_024;

/// How long a leader that stops waits for its successor.
const FAREWELL: Duration = Duration::from_millis(500);

pub(super) struct EngineThread {
    engine: Engine,
    network: Network,
    inputs: Receiver<Input>,
    reports: Receiver<Done>,
    jobs: Jobs,
    common: Arc<Common>,
    last_turn: Instant,
    /// The groups of reads that wait for the leader, with the numbers of their reads.
    reads: VecDeque<(u64, u64)>,
    leader: Option<Pid>,
    /// The committed members.
    members: Arc<Membership>,
    /// Where the result of a change of the members goes.
    reconfiguration: Option<Sender<Result<(), Refusal>>>,
    /// When the thread ends.
    end: Option<Instant>,
}

pub(super) struct Jobs {
    pub log: Sender<LogJob>,
    pub apply: Sender<ApplyJob>,
    pub snapshots: Sender<SnapshotJob>,
}

impl EngineThread {
    pub(super) fn new(
        engine: Engine,
        network: Network,
        (inputs, reports): (Receiver<Input>, Receiver<Done>),
        jobs: Jobs,
        common: Arc<Common>,
    ) -> Self {
        let (last_turn, reads) = (Instant::now(), VecDeque::new());
        Self {
            engine,
            network,
            inputs,
            reports,
            jobs,
            common,
            last_turn,
            reads,
            leader: None,
            members: Arc::default(),
            reconfiguration: None,
            end: None,
        }
    }

    pub(super) fn run(mut self) {
        while self.common.failure.get().is_none() && !self.has_said_farewell() {
            self.wait();
            self.turn();
        }
        self.common.end();
    }

    /// Waits for the next message, input or timeout, and takes what has arrived.
    fn wait(&mut self) {
        let timeout = self.engine.next_timeout();
        let Network { mailbox, server, .. } = &self.network;
        select_biased! {
            recv(mailbox.inbox) -> envelope => match envelope {
                Ok(envelope) => receive(&mut self.engine, envelope),
                Err(_) => self.common.fail(Failure::Network("its socket has failed".to_owned())),
            },
            recv(self.inputs) -> input => if let Ok(input) = input {
                self.take_reports();
                self.take(input);
            },
            recv(server.events()) -> event => if let Ok(event) = event {
                note(&mut self.engine, &event);
            },
            default(timeout) => {}
        }
        let Network { mailbox, server, .. } = &self.network;
        for envelope in mailbox.inbox.try_iter().take(TURN) {
            receive(&mut self.engine, envelope);
        }
        for event in server.events().try_iter().take(TURN) {
            note(&mut self.engine, &event);
        }
        self.take_reports();
        // Without a limit, a thread that asks for the status again and again would stop the engine.
        let inputs: Vec<Input> = self.inputs.try_iter().take(TURN).collect();
        inputs.into_iter().for_each(|input| self.take(input));
    }

    fn take_reports(&mut self) {
        while let Ok(done) = self.reports.try_recv() {
            match &done {
                Done::Created { snapshot, .. } => {
                    self.common.report(Event::Snapshot(snapshot.index));
                }
                Done::NotCreated(error) => {
                    self.common.report(Event::SnapshotFailed(error.to_string()));
                }
                Done::Installed(header) => {
                    self.common.report(Event::SnapshotReceived(header.at.index));
                }
                _ => {}
            }
            self.engine.finish(done);
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Wake | Input::Failed => {}
            Input::TransferLeadership(to) => self.engine.transfer_leadership(to),
            Input::Reconfigure(servers, reply) => {
                // A call that is replaced sees its channel disconnect.
                self.reconfiguration = Some(reply);
                self.engine.reconfigure(fastrand::u64(1..), servers);
            }
            Input::Status(reply) => {
                let _ = reply.send(self.engine.status());
            }
            Input::Stop => self.say_farewell(),
        }
    }

    fn turn(&mut self) {
        for command in self.common.submissions.take_fresh() {
            self.engine.propose(command);
        }
        if let Some(group) = self.common.reads.take_group() {
            // Without a leader, the groups would pile up. The answer to a later one covers those before it.
            self.reads.truncate(TURN);
            self.reads.push_back((group, self.engine.begin_read()));
        }
        let now = Instant::now();
        self.engine.advance(now - self.last_turn, wall_clock());
        self.last_turn = now;
        let output = self.engine.output();
        if let Some(addresses) = &output.addresses {
            let removed = self.network.connect(addresses);
            removed.into_iter().for_each(|pid| self.engine.disconnected(pid));
        }
        self.pass_on(output);
        self.answer_reads();
        if let Some(result) = self.engine.reconfigured() {
            self.reconfiguration.take().map(|reply| reply.send(result));
        }
        if let Some(exclusion) = self.engine.exclusion() {
            self.common.fail(Failure::Excluded(exclusion));
        }
        let members = self.engine.members();
        if !Arc::ptr_eq(&self.members, members) {
            let before = std::mem::replace(&mut self.members, members.clone());
            if !before.voters().eq(members.voters()) {
                self.common.report(Event::Members(members.voters().collect()));
            }
        }
        let leader = self.engine.consensus().leader();
        if leader != self.leader {
            self.leader = leader;
            self.common.report(Event::Leader(leader));
        }
    }

    fn pass_on(&mut self, output: Output) {
        for (server, entries) in output.differences {
            self.common.report(Event::Difference { server, entries });
        }
        for (to, packet) in output.packets {
            if !self.network.links.send(to, &packet) {
                self.engine.returned(to);
            }
        }
        // A thread that has ended has noted its reason.
        output.log.into_iter().for_each(|job| drop(self.jobs.log.send(job)));
        output.apply.into_iter().for_each(|job| drop(self.jobs.apply.send(job)));
        output.snapshots.into_iter().for_each(|job| drop(self.jobs.snapshots.send(job)));
    }

    fn answer_reads(&mut self) {
        let (answered, index) = self.engine.consensus().answered_read();
        while let Some(&(group, _)) = self.reads.front().filter(|(_, read)| *read <= answered) {
            self.reads.pop_front();
            self.common.reads.answer(group, index);
        }
    }

    /// Begins to stop: a leader hands over first.
    fn say_farewell(&mut self) {
        let now = Instant::now();
        let successor = self.engine.successor();
        self.end = Some(successor.map_or(now, |_| now + FAREWELL));
        if let Some(successor) = successor {
            self.engine.transfer_leadership(successor);
        }
    }

    fn has_said_farewell(&self) -> bool {
        self.end.is_some_and(|end| !self.engine.consensus().is_leader() || Instant::now() >= end)
    }
}

fn receive(engine: &mut Engine, envelope: Envelope) {
    // A packet that cannot be read is from another version.
    if let Ok(packet) = Packet::from_bytes(envelope.msg) {
        engine.receive(envelope.from, packet);
    }
}

fn note(engine: &mut Engine, event: &raft_cluster::Event) {
    use raft_cluster::Event;
    match event {
        Event::Up(pid) => engine.connected(*pid),
        Event::Down(pid) | Event::Left(pid) | Event::OneWay(pid) => engine.disconnected(*pid),
        // The old process is down, and the new one is up.
        Event::Restarted(pid) => {
            engine.disconnected(*pid);
            engine.connected(*pid);
        }
        Event::Undeliverable { peer, .. } => engine.returned(*peer),
        _ => {}
    }
}

/// Returns the time of day. It decides nothing: entries carry it for the
/// application.
#[expect(clippy::disallowed_methods, reason = "entries carry the time of day")]
fn wall_clock() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX))
}
