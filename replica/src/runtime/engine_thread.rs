//! Connects the engine with the channels and the clocks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, select_biased};
use raft_cluster::{Envelope, Event};

use super::network::Network;
use super::shared::{Failure, Inputs, Request, Shared, deliver};
use super::slot::Completion;
use super::snapshot_requests::SnapshotRequests;
#[cfg(feature = "tracing")]
use super::trace::StatusLog;
use super::transport_faults::TransportFaults;
use crate::engine::output::{ApplyJob, LogJob, SnapshotJob};
use crate::engine::{Answer, CallError, CallId, Engine, Link, Refusal, Stop, TransportFault};
use crate::entry::Timestamp;
use crate::status::PeerFault;

/// How many packets and events a turn takes at most.
const MAX_PER_TURN: usize = 1_024;

/// The time between two looks at the statistics of the transport, and at the status for the log.
const MONITOR_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct EngineThread {
    engine: Engine,
    network: Network,
    inputs: Inputs,
    jobs: Jobs,
    replies: BTreeMap<CallId, Sender<Result<(), CallError>>>,
    snapshot_requests: SnapshotRequests,
    answers: BTreeMap<u64, Sender<Answer>>,
    transport_faults: TransportFaults,
    monitored_at: Instant,
    #[cfg(feature = "tracing")]
    status_log: StatusLog,
}

pub(super) struct Jobs {
    pub log: Sender<LogJob>,
    pub apply: Sender<ApplyJob>,
    pub snapshots: Sender<SnapshotJob>,
}

/// The input that has woken the thread, if any.
#[derive(Default)]
struct First {
    envelope: Option<Envelope>,
    event: Option<Event>,
    request: Option<Request>,
}

impl EngineThread {
    pub(super) fn new(engine: Engine, network: Network, inputs: Inputs, jobs: Jobs) -> Self {
        Self {
            engine,
            network,
            inputs,
            jobs,
            replies: BTreeMap::new(),
            snapshot_requests: SnapshotRequests::default(),
            answers: BTreeMap::new(),
            transport_faults: TransportFaults::default(),
            monitored_at: Instant::now(),
            #[cfg(feature = "tracing")]
            status_log: StatusLog::new(),
        }
    }

    pub(super) fn run(&mut self, shared: &Shared) -> Result<(), Failure> {
        let (mut first, mut last_turn) = (First::default(), Instant::now());
        while !shared.has_stopped() {
            let now = Instant::now();
            let elapsed = now - std::mem::replace(&mut last_turn, now);
            self.engine.tick(elapsed, Timestamp::wall_clock());
            shared.commands.poll(now).into_iter().for_each(|batch| self.engine.propose(batch));
            shared.reads.poll(elapsed, || self.engine.read());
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
        select_biased! {
            recv(self.inputs.requests) -> request => first.request = request.into_iter().next(),
            recv(self.inputs.signal) -> _ => {}
            recv(self.network.inbox()) -> envelope => first.envelope = Some(envelope.map_err(failed)?),
            recv(self.network.events()) -> event => first.event = Some(event.map_err(failed)?),
            default(timeout) => {}
        }
        Ok(first)
    }

    fn take_inputs(&mut self, first: First) {
        let Self { engine, network, inputs, .. } = self;
        inputs.reports.try_iter().for_each(|report| engine.handle_report(report));
        for envelope in
            first.envelope.into_iter().chain(network.inbox().try_iter().take(MAX_PER_TURN))
        {
            engine.handle_packet(envelope.from, &envelope.msg);
        }
        for event in first.event.into_iter().chain(network.events().try_iter().take(MAX_PER_TURN)) {
            handle_event(engine, &mut self.transport_faults, &event);
        }
        match first.request {
            Some(Request::Call(call, timeout, reply)) => {
                self.replies.insert(engine.call(call, timeout), reply);
            }
            Some(Request::Status(reply)) => deliver(&reply, engine.status()),
            Some(Request::Snapshot(reply)) => self.snapshot_requests.push(engine.snapshot(), reply),
            Some(Request::Excerpt(after, reply)) => deliver(&reply, engine.excerpt(after)),
            Some(Request::Inquire(question, timeout, reply)) => {
                self.answers.insert(engine.inquire(question, timeout), reply);
            }
            Some(Request::Plan(target, status, reply)) => {
                deliver(&reply, engine.plan(target, &status));
            }
            Some(Request::Target(reply)) => deliver(&reply, engine.target()),
            Some(Request::Shutdown) => engine.shutdown(),
            None => {}
        }
    }

    fn pass_output(&mut self, shared: &Shared) -> Result<(), Failure> {
        let mut output = self.engine.poll_output();
        if let Some(change) = output.gate.take() {
            shared.reads.change_gate(&change);
            if change.refusal == Some(Refusal::Diverged) {
                shared.changes.close(Completion::Refused(Refusal::Diverged));
            }
            for batch in shared.commands.change_gate(change) {
                self.engine.propose(batch);
            }
        }
        if let Some(peers) = &output.peers {
            let events = self.network.set_peers(peers);
            output.events.extend(events.map_err(|error| Failure::Network(error.to_string()))?);
        }
        for (to, packet) in output.packets {
            if !self.network.lanes().send(to, &packet) {
                self.engine.handle_undeliverable(to);
            }
        }
        output.events.iter().for_each(|event| self.snapshot_requests.handle_event(event));
        output.events.into_iter().for_each(|event| shared.events.publish(event));
        output.log.into_iter().for_each(|job| deliver(&self.jobs.log, job));
        output.apply.into_iter().for_each(|job| deliver(&self.jobs.apply, job));
        output.snapshots.into_iter().for_each(|job| deliver(&self.jobs.snapshots, job));
        shared.reads.complete(output.ready_reads);
        for (id, answer) in output.answers {
            if let Some(reply) = self.answers.remove(&id) {
                deliver(&reply, answer);
            }
        }
        for (id, result) in output.replies {
            if let Some(reply) = self.replies.remove(&id) {
                deliver(&reply, result);
            }
        }
        Ok(())
    }
}

fn handle_event(engine: &mut Engine, transport_faults: &mut TransportFaults, event: &Event) {
    match *event {
        Event::Up(pid) => engine.handle_link(pid, Link::Up),
        Event::OneWay(pid) => engine.handle_link(pid, Link::OneWay),
        Event::Down(pid) => engine.handle_link(pid, Link::Down),
        Event::Left(pid) => {
            engine.handle_link(pid, Link::Down);
            engine.handle_transport_fault(TransportFault::ConnectionFailed(pid, PeerFault::Left));
        }
        Event::Restarted(pid) => {
            engine.handle_link(pid, Link::Down);
            engine.handle_link(pid, Link::Up);
        }
        Event::Undeliverable { peer, .. } => engine.handle_undeliverable(peer),
        Event::Rejected { reason, .. } => transport_faults.handle_rejection(reason),
        _ => {}
    }
}
