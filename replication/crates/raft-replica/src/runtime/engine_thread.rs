//! The thread that drives the engine. In each *turn* of its loop, it passes the time and new inputs
//! to the engine, and then distributes the engine's output to the network, the worker threads and
//! the waiting callers.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, select_biased};
use raft_cluster::{Envelope, Event};

use super::control::Request;
use super::network::Network;
use super::replies::Replies;
use super::shared::{Inputs, Shared};
use super::signal::deliver;
use super::slot::Completion;
use super::stop::Failure;
use super::survey::Surveyor;
#[cfg(feature = "tracing")]
use super::trace::StatusLog;
use super::transport_faults::TransportFaults;
use crate::engine::output::{ApplyJob, JobResult, LogJob, ReadJob, SnapshotJob};
use crate::engine::{Engine, GateChange, Link, PeerFault, Question, Refusal, Stop, TransportFault};
use crate::machine::ApplyProgress;
use crate::status::ConditionKind;
use crate::timestamp::Timestamp;

/// The maximum number of packets, and of transport events, that the engine thread drains from a
/// channel in one turn.
const MAX_PER_TURN: usize = 1_024;

/// How often the engine thread checks the transport's statistics for faults, and logs changes of
/// the server's status.
const MONITOR_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct EngineThread {
    engine: Engine,
    network: Network,
    inputs: Inputs,
    jobs: Jobs,
    progress: ApplyProgress,
    replies: Replies,
    survey: Surveyor,
    transport_faults: TransportFaults,
    monitored_at: Instant,
    #[cfg(feature = "tracing")]
    status_log: StatusLog,
}

pub(super) struct Jobs {
    pub log: Sender<LogJob>,
    pub apply: Sender<ApplyJob>,
    pub snapshots: Sender<SnapshotJob>,
    pub reader: Sender<ReadJob>,
}

/// The input that woke the engine thread, if any. Waiting has already removed this input from its
/// channel, so the next turn must handle it before reading more from the same channel.
#[derive(Default)]
struct First {
    envelope: Option<Envelope>,
    event: Option<Event>,
    request: Option<Request>,
}

impl EngineThread {
    pub(super) fn new(
        engine: Engine,
        network: Network,
        inputs: Inputs,
        jobs: Jobs,
        progress: ApplyProgress,
    ) -> Self {
        Self {
            engine,
            network,
            inputs,
            jobs,
            progress,
            replies: Replies::default(),
            survey: Surveyor::new(Instant::now()),
            transport_faults: TransportFaults::default(),
            monitored_at: Instant::now(),
            #[cfg(feature = "tracing")]
            status_log: StatusLog::new(),
        }
    }

    pub(super) fn run(&mut self, shared: &Shared) -> Result<(), Failure> {
        let mut first = First::default();
        let mut last_turn = Instant::now();
        while !shared.stopped.is_set() {
            let now = Instant::now();
            let elapsed = now - last_turn;
            last_turn = now;
            shared.liveness.handle_turn(now);
            self.engine.handle_progress(self.progress.get());
            self.engine.tick(elapsed, Timestamp::wall_clock());
            for batch in shared.commands.poll(now) {
                self.engine.propose(batch);
            }
            shared.reads.poll(elapsed, || self.engine.read());
            let inquire = |timeout| self.engine.inquire(Question::Status, timeout);
            self.survey.poll(&shared.failure_tolerance, now, inquire);
            self.take_inputs(first);
            self.pass_output(shared)?;
            self.monitor(now);
            first = match self.engine.stopped() {
                None => self.wait(shared)?,
                Some(Stop::Shutdown) => break,
                Some(stop) => return Err(stop.into()),
            };
        }
        Ok(())
    }

    fn monitor(&mut self, now: Instant) {
        if now < self.monitored_at + MONITOR_INTERVAL {
            return;
        }
        self.monitored_at = now;
        for fault in self.transport_faults.poll(self.network.stats()) {
            self.engine.handle_transport_fault(fault);
        }
        #[cfg(feature = "tracing")]
        self.status_log.update(self.engine.status());
    }

    fn wait(&self, shared: &Shared) -> Result<First, Failure> {
        let batches = [shared.commands.poll_timeout(Instant::now()), shared.reads.poll_timeout()];
        let timeout = batches.into_iter().flatten().fold(self.engine.poll_timeout(), Duration::min);
        let failed = |_| Failure::Network("its socket has failed".to_owned());
        let mut first = First::default();
        // `Shared` owns the sender of the requests, so that channel never disconnects.
        select_biased! {
            recv(self.inputs.requests) -> request => first.request = request.ok(),
            recv(self.inputs.signal) -> _ => {}
            recv(self.network.inbox()) -> envelope => first.envelope = Some(envelope.map_err(failed)?),
            recv(self.network.events()) -> event => first.event = Some(event.map_err(failed)?),
            default(timeout) => {}
        }
        Ok(first)
    }

    fn take_inputs(&mut self, first: First) {
        let Self { engine, network, inputs, replies, transport_faults, .. } = self;
        for report in inputs.reports.try_iter() {
            engine.handle_report(report);
        }
        if let Some(envelope) = first.envelope {
            engine.handle_packet(envelope.from, &envelope.msg);
        }
        for envelope in network.inbox().try_iter().take(MAX_PER_TURN) {
            engine.handle_packet(envelope.from, &envelope.msg);
        }
        if let Some(event) = first.event {
            handle_event(engine, transport_faults, &event);
        }
        for event in network.events().try_iter().take(MAX_PER_TURN) {
            handle_event(engine, transport_faults, &event);
        }
        if let Some(request) = first.request {
            replies.handle_request(request, engine);
        }
    }

    fn pass_output(&mut self, shared: &Shared) -> Result<(), Failure> {
        let mut output = self.engine.poll_output();
        // Publish the cluster time before any result of this turn. A caller that gets a result and
        // then reads the cluster time must not see a time earlier than that of the entries behind
        // the result.
        shared.cluster_time.store(self.engine.cluster_time().0, Ordering::Relaxed);
        if let Some(change) = output.gate.take() {
            self.change_gate(change, shared);
        }
        if let Some(peers) = &output.peers {
            let result = self.network.set_peers(peers);
            let unusable = result.map_err(|error| Failure::Network(error.to_string()))?;
            self.engine.handle_report(JobResult::Conditions(ConditionKind::Unreachable, unusable));
        }
        for (to, packet) in output.packets.drain(..) {
            if !self.network.lanes().send(to, &packet) {
                self.engine.handle_undeliverable(to);
            }
        }
        // Publish the events before the replies, so that a caller that gets its reply can already
        // receive the events that led up to the reply.
        for event in &output.events {
            shared.events.publish(event.clone());
        }
        for (id, answer) in &output.answers {
            let voters = answer.status.failure_tolerance;
            self.survey.handle_answer(&shared.failure_tolerance, *id, voters);
        }
        self.replies.handle_output(&mut output);
        for job in output.log {
            deliver(&self.jobs.log, job);
        }
        for job in output.apply {
            deliver(&self.jobs.apply, job);
        }
        for job in output.snapshots {
            deliver(&self.jobs.snapshots, job);
        }
        for job in output.file_reads {
            deliver(&self.jobs.reader, job);
        }
        shared.reads.complete(output.ready_reads);
        Ok(())
    }

    fn change_gate(&mut self, change: GateChange, shared: &Shared) {
        shared.reads.change_gate(&change);
        if change.refusal == Some(Refusal::Diverged) {
            shared.changes.close(Completion::Refused(Refusal::Diverged));
        }
        for batch in shared.commands.change_gate(change) {
            self.engine.propose(batch);
        }
    }
}

fn handle_event(engine: &mut Engine, transport_faults: &mut TransportFaults, event: &Event) {
    match *event {
        Event::Up { peer, .. } => engine.handle_link(peer, Link::Up),
        Event::OneWay { peer, .. } => engine.handle_link(peer, Link::OneWay),
        Event::Down { peer, .. } => engine.handle_link(peer, Link::Down),
        Event::Left { peer, .. } => {
            engine.handle_link(peer, Link::Down);
            engine.handle_transport_fault(TransportFault::ConnectionFailed(peer, PeerFault::Left));
        }
        Event::Restarted { peer, .. } => {
            engine.handle_link(peer, Link::Down);
            engine.handle_link(peer, Link::Up);
        }
        Event::Returned { peer, .. } => engine.handle_undeliverable(peer),
        Event::Rejected { reason, .. } => transport_faults.handle_rejection(reason),
        _ => {}
    }
}
