//! A server with the real limits and without an audit, and an application that reads its inbox at a
//! steady pace.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use crate::event::Event;
use crate::id::Pid;
use crate::link::frame::Frame;
use crate::link::{LinkLimits, MIN_WINDOW, OnOutage};
use crate::message::Envelope;
use crate::server::assembly::{ServerParts, TransportParts};
use crate::server::conclusion::{EndingConclusion, EndingFindings};
use crate::server::outboxes::OutboxOpener;
use crate::server::{Asker, Mailbox, Results};
use crate::stats::{PeerStats, Stats};
use crate::tests::fixtures::{self, VirtualClock, process};
use crate::tests::sim::plan::{LINGER, NEVER};
use crate::tests::sim::runner::capture_warnings;
use crate::threads::channels::flush::FlushRequest;
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::input::{self, InputThread};
use crate::threads::output::{self, OutputThread};
use crate::threads::shared::{ServerOptions, SharedServerState};
use crate::threads::stop::ending::Ending;
use crate::time::Time;
use crate::transport::FrameSender;
use crate::transport::memory::network::{
    ConnectionEnds, ConnectionId, NetworkRoute, SimulatedNetwork,
};
use crate::transport::memory::{
    ArrivalSender, ConnectionOwner, Departures, MemoryFrameReceiver, MemoryFrameSender,
    NetworkRequest,
};

/// The limits of a real server, but with a lower `max_message`, so that a test needs less memory to
/// send a message that is too large.
pub(super) const LIMITS: LinkLimits = LinkLimits {
    window: 8 << 20,
    min_window: MIN_WINDOW,
    max_message: 1 << 20,
    on_outage: OnOutage::Linger,
    ..LinkLimits::TEST
};

/// Returns the options of a server's first process.
pub(super) fn options(own: Pid, pids: &[Pid]) -> ServerOptions {
    ServerOptions {
        own,
        peers: pids.iter().copied().filter(|pid| *pid != own).collect(),
        incarnation: process(own.as_u32().into()),
        limits: LIMITS,
        outbox_capacity: 1_000,
        inbox_capacity: 1_000,
        linger: LINGER,
        ..fixtures::options()
    }
}

pub(super) struct Server {
    /// How long the application takes for each envelope in its inbox.
    pub(super) pace: Duration,
    /// When the application can take the next envelope.
    pub(super) busy_until: Time,
    /// `Some` if the reader makes a call for each envelope that it reads, as
    /// `Cluster::ask_from_handler` arranges. The value is the index of the flow of those calls.
    pub(super) handler_calls: Option<usize>,
    /// Whether the reader is waiting for the answer to a call of the `handler_calls` flow.
    pub(super) is_asking: bool,
    /// How many envelopes the application has taken.
    pub(super) taken: usize,
    pub(super) mailbox: Mailbox,
    /// `None` once the application has dropped its outboxes, because an `Asker` counts as an
    /// outbox.
    pub(super) asker: Option<Asker>,
    pub(super) events: Receiver<Event>,
    /// Whether the process is dead, or has ended.
    pub(super) is_gone: bool,
    outboxes: Arc<OutboxOpener>,
    pub(super) requests: Sender<OutputRequest>,
    shared: SharedServerState,
    clock: VirtualClock,
    input: InputThread,
    input_wait: input::InputWait,
    input_due: Time,
    output: OutputThread,
    output_wait: output::OutputWait,
    arrivals: ArrivalSender,
    connections: Vec<(ConnectionId, Departures)>,
}

impl Server {
    pub(super) fn start(options: ServerOptions, network: &mut SimulatedNetwork, now: Time) -> Self {
        let own = options.own;
        let (notify, notified) = bounded(1);
        let mut frame_senders: Vec<Box<dyn FrameSender>> = Vec::new();
        let mut connections = Vec::new();
        for &to in &options.peers {
            let (owner, events) = ConnectionOwner::new(notify.clone());
            let (frame_sender, departures) = MemoryFrameSender::simulated(events);
            let route = NetworkRoute { from: own, to };
            let connection =
                network.add(ConnectionEnds { route, address: to.to_string().into(), owner });
            frame_senders.push(Box::new(frame_sender));
            connections.push((connection, departures));
        }
        let (frame_receiver, waker, arrivals) = MemoryFrameReceiver::new();
        network.listen(own.to_string().into(), arrivals.clone()).unwrap();

        let frame_receiver = Box::new(frame_receiver);
        let waker = Box::new(waker);
        let transport = TransportParts {
            frame_senders,
            frame_receiver,
            waker,
            notified,
            feedback: unbounded(),
        };
        let clock = VirtualClock::new(now);
        let parts = ServerParts::new(options, transport, Arc::new(clock.clone()));
        let outboxes = Arc::new(parts.outbox_opener);
        Self {
            pace: Duration::ZERO,
            busy_until: Time::START,
            handler_calls: None,
            is_asking: false,
            taken: 0,
            mailbox: parts.mailbox,
            asker: Some(fixtures::asker(&parts.shared, &outboxes)),
            events: parts.events,
            is_gone: false,
            outboxes,
            requests: parts.requests,
            shared: parts.shared,
            clock,
            input: parts.input,
            input_wait: input::InputWait { timeout: None, for_inbox: false },
            input_due: Time::START,
            output: parts.output,
            output_wait: output::OutputWait { until: Time::START, outbox: true },
            arrivals,
            connections,
        }
    }

    pub(super) fn outbox_to(&self, peer: Pid) -> Sender<Envelope> {
        self.outboxes.open(peer)
    }

    /// Starts a call that never times out.
    pub(super) fn call(&self, peers: &[Pid], msg: Bytes) -> Results<()> {
        let (caller, results) = self.asker.as_ref().expect("the server has an asker").calls();
        caller.start((), peers, msg, Duration::MAX);
        results
    }

    /// Starts a flush whose result nobody awaits.
    pub(super) fn flush(&self, pid: Pid, timeout: Duration) {
        let (result, _) = bounded(1);
        self.requests.send(OutputRequest::Flush(FlushRequest { pid, timeout, result })).unwrap();
    }

    pub(super) fn end(&mut self, ending: Ending) {
        if ending == Ending::Leave {
            // Drop the outbox by replacing it with a dummy. That would wake a real output thread,
            // so make the simulated one due at once.
            self.mailbox.outbox = bounded(0).0;
            self.asker = None;
            self.output_wait.until = Time::START;
        } else {
            self.requests.send(OutputRequest::End(ending)).unwrap();
        }
    }

    pub(super) fn drain(&mut self, timeout: Option<Duration>) {
        let placeholder = self.outboxes.open_placeholder();
        let (done, _) = bounded(0);
        self.requests.send(OutputRequest::Drain { timeout, placeholder, done }).unwrap();
    }

    /// Closes the sockets of a process that is dead or has ended.
    pub(super) fn close(&self, network: &mut SimulatedNetwork) {
        network.stop_listening(&self.shared.options.own.to_string());
    }

    /// Sends the last frames of a server whose ending is over. Returns its final report, error and
    /// warning.
    pub(super) fn conclude(
        mut self,
        ending: Ending,
        has_drained: bool,
        network: &mut SimulatedNetwork,
        now: Time,
    ) -> EndingConclusion {
        self.close(network);
        let output = self.output.exit(now);
        transmit(&self.connections, network, |_| false, now);
        assert_eq!(self.input.turn(now).unwrap(), input::InputStep::End);
        let findings = EndingFindings {
            pid: self.shared.options.own,
            ending,
            has_drained,
            output,
            input: Ok(self.input.outcome().clone()),
            stats: self.shared.counters.snapshot(now),
            events: self.events,
        };
        findings.conclude()
    }

    pub(super) fn stats(&self, now: Time) -> Stats {
        self.shared.counters.snapshot(now)
    }

    pub(super) fn stats_of(&self, peer: Pid, now: Time) -> PeerStats {
        *self.stats(now).peer(peer).unwrap()
    }

    pub(super) fn is_inbox_open(&self) -> bool {
        self.input.is_inbox_open()
    }

    /// Returns how many envelopes have ever entered the inbox.
    pub(super) fn entered(&self) -> usize {
        self.taken + self.mailbox.inbox.len()
    }

    /// Takes the next envelope out of the inbox, unless the application is still busy.
    pub(super) fn read(&mut self, now: Time) -> Option<Envelope> {
        if now < self.busy_until || self.is_asking {
            return None;
        }
        let envelope = self.mailbox.inbox.try_recv().ok()?;
        self.taken += 1;
        self.busy_until = now + self.pace;
        Some(envelope)
    }

    /// Returns when a thread or the reader has something to do.
    pub(super) fn due(&self) -> Time {
        let is_reader_blocked = self.mailbox.inbox.is_empty() || self.is_asking;
        let reader_due = if is_reader_blocked { NEVER } else { self.busy_until };
        reader_due.min(self.input_due()).min(self.output_due())
    }

    fn input_due(&self) -> Time {
        let for_inbox = self.input_wait.for_inbox;
        let is_woken = if for_inbox { self.input.has_capacity() } else { self.arrivals.is_ready() };
        if is_woken { Time::START } else { self.input_due }
    }

    fn output_due(&self) -> Time {
        if self.output.is_ready(self.output_wait) { Time::START } else { self.output_wait.until }
    }

    /// Runs the input thread until it waits, if it is due.
    pub(super) fn run_input(&mut self, now: Time) {
        self.clock.set(now);
        if now < self.input_due() {
            return;
        }
        self.arrivals.take_wake_up();
        self.input_wait = loop {
            match self.input.turn(now).unwrap() {
                input::InputStep::Again => {}
                input::InputStep::Wait(wait) => break wait,
                input::InputStep::End => panic!("the input thread ends before the output thread"),
            }
        };
        self.input_due = self.input_wait.timeout.map_or(NEVER, |timeout| now + timeout);
        // Discard the test-only logs of questions and answers. Only the audit of a `World` reads
        // them, and here they would keep all answers in memory.
        self.shared.call_table.lock().take_question_log();
        self.shared.asker_tracker.take_expired();
    }

    /// Runs the output thread until it waits, if it is due. Passes its frames to the network,
    /// except for those that `is_lost` selects.
    pub(super) fn run_output(
        &mut self,
        network: &mut SimulatedNetwork,
        is_lost: impl FnMut(&Frame) -> bool,
        now: Time,
    ) {
        if now < self.output_due() {
            return;
        }
        while !self.is_gone {
            match capture_warnings(|| self.output.turn(now)) {
                output::OutputStep::Again => {}
                output::OutputStep::Wait(wait) => {
                    self.output_wait = wait;
                    break;
                }
                output::OutputStep::End => self.is_gone = true,
            }
        }
        self.output.forget_acknowledged();
        transmit(&self.connections, network, is_lost, now);
    }
}

fn transmit(
    connections: &[(ConnectionId, Departures)],
    network: &mut SimulatedNetwork,
    mut is_lost: impl FnMut(&Frame) -> bool,
    now: Time,
) {
    for (connection, departures) in connections {
        for sent in departures.try_iter() {
            match sent {
                NetworkRequest::Connect => network.connect(*connection, now),
                NetworkRequest::Frame(frame) if is_lost(&frame) => {}
                NetworkRequest::Frame(frame) => network.send(*connection, &frame, now),
            }
        }
    }
}
