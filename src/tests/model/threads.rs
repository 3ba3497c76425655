//! Runs the turns of a server's threads, and collects their effects.

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::event::Event;
use crate::id::IncarnationNumber;
use crate::link::frame::Frame;
use crate::link::{FrameSizes, LinkLimits, PeerStatus};
use crate::message::Envelope;
use crate::report::Loss;
use crate::tests::fixtures;
use crate::tests::model::scope::{Scope, Side};
use crate::threads::channels::feedback::PeerFeedback;
use crate::threads::channels::output_request::OutputRequest;
use crate::threads::input::{self, InputThread};
use crate::threads::output::{self, OutputThread};
use crate::threads::shared::ServerOptions;
use crate::threads::stop::ending::Ending;
use crate::time::Time;
use crate::transport::memory::{ArrivalSender, Departures, NetworkRequest};

/// The threads of a server, and the channel ends that the application and the network hold.
pub(super) struct Threads {
    /// The output thread, or `None` once it has ended. `input` is the same for the input thread.
    pub(super) output: Option<OutputThread>,
    pub(super) input: Option<InputThread>,
    pub(super) outbox: Option<Sender<Envelope>>,
    pub(super) requests: Sender<OutputRequest>,
    pub(super) arrivals: ArrivalSender,
    pub(super) feedback: Receiver<PeerFeedback>,
    inbox: Receiver<Envelope>,
    events: Receiver<Event>,
    departures: Departures,
    output_wait: output::OutputWait,
    input_due: Option<Time>,
    input_waits_for_capacity: bool,
}

/// The effects of a turn.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) frames: Vec<Frame>,
    pub(super) reconnected: bool,
    /// The ids of the envelopes that entered the inbox.
    pub(super) delivered: Vec<i64>,
    pub(super) events: Vec<Event>,
    /// How many envelopes are unacknowledged after a turn of the output thread.
    pub(super) unacknowledged: Option<u64>,
    /// The process of the peer that the output thread sends payloads to after its turn.
    pub(super) heard_process: Option<IncarnationNumber>,
    /// What the server reported, if it ended.
    pub(super) report: Option<Report>,
}

/// The final report of the output thread.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) ending: Option<Ending>,
    /// Whether the peer had restarted or started late, and had not yet confirmed that it hears this
    /// server.
    pub(super) is_peer_unreached_since_start: bool,
    pub(super) undelivered: u64,
    pub(super) losses: Vec<Loss>,
}

impl Threads {
    /// Builds the two threads of a server, both due at `now`. The feedback channel to the output
    /// thread starts out with `statuses` in it.
    pub(super) fn new(
        side: Side,
        incarnation: IncarnationNumber,
        statuses: &[PeerStatus],
        scope: &Scope,
        now: Time,
    ) -> Self {
        let peer = side.other().pid();
        let (feedback_sender, feedback) = bounded(scope.feedback);
        for &status in statuses {
            feedback_sender.try_send(PeerFeedback { peer, status }).unwrap();
        }
        let frames = FrameSizes { min: scope.max_frame, max: scope.max_frame };
        let options = ServerOptions {
            own: side.pid(),
            peers: vec![peer],
            incarnation,
            limits: LinkLimits { window: 1 << 20, min_window: 1 << 20, frames, ..LinkLimits::TEST },
            inbox_capacity: 1,
            linger: scope.linger,
            ..fixtures::options()
        };
        let (parts, departures, arrivals) =
            fixtures::assemble(options, (feedback_sender, feedback.clone()), now);
        Self {
            output: Some(parts.output),
            input: Some(parts.input),
            outbox: Some(parts.mailbox.outbox),
            requests: parts.requests,
            arrivals,
            feedback,
            inbox: parts.mailbox.inbox,
            events: parts.events,
            departures,
            output_wait: output::OutputWait { until: now, outbox: true },
            input_due: Some(now),
            input_waits_for_capacity: false,
        }
    }

    /// The process of the peer that payloads are sent to, if there is one.
    pub(super) fn heard_process(&self) -> Option<IncarnationNumber> {
        self.output.as_ref()?.link().heard_process()
    }

    /// Returns the earliest time at which the wait of one of the threads times out.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let output_due = self.output.as_ref().map(|_| self.output_wait.until);
        [output_due, self.input_due].into_iter().flatten().min()
    }

    /// Whether the wait of the output thread timed out, or one of its channels is ready.
    pub(super) fn is_output_due(&self, now: Time) -> bool {
        let Some(ending) = self.output.as_ref().map(OutputThread::ending) else { return false };
        let outbox = ending.is_none() && self.outbox.as_ref().is_none_or(|it| !it.is_empty());
        let request = !self.requests.is_empty();
        let feedback = !self.feedback.is_empty() || self.input.is_none();
        now >= self.output_wait.until || self.output_wait.outbox && outbox || request || feedback
    }

    pub(super) fn is_input_due(&self, now: Time) -> bool {
        let Some(input) = &self.input else { return false };
        let has_capacity = !self.inbox.is_full() && input.has_capacity();
        let is_ready =
            if self.input_waits_for_capacity { has_capacity } else { self.arrivals.is_ready() };
        is_ready || self.input_due.is_some_and(|due| now >= due)
    }

    pub(super) fn turn_output(&mut self, now: Time) -> Effects {
        let output = self.output.as_mut().expect("the output thread runs");
        let next = output.turn(now);
        let stats = output.link().stats(now);
        let unsent = self.outbox.as_ref().map_or(0, Sender::len) as u64;
        let unacknowledged = Some(unsent + stats.queued + stats.in_flight);
        let mut effects =
            Effects { unacknowledged, heard_process: self.heard_process(), ..Effects::default() };
        match next {
            output::OutputStep::Again => self.output_wait.until = now,
            output::OutputStep::Wait(wait) => self.output_wait = wait,
            output::OutputStep::End => {
                let output = self.output.take().expect("the output thread runs");
                let ending = output.ending();
                let is_peer_unreached_since_start = output.link().is_peer_unreached_since_start();
                let output::OutputReport { peers, losses, .. } = output.exit(now);
                let undelivered = peers[0].undelivered().count() as u64;
                effects.report =
                    Some(Report { ending, is_peer_unreached_since_start, undelivered, losses });
            }
        }
        for sent in self.departures.try_iter() {
            match sent {
                NetworkRequest::Frame(frame) => effects.frames.push(frame),
                NetworkRequest::Connect => effects.reconnected = true,
            }
        }
        Effects { events: self.events.try_iter().collect(), ..effects }
    }

    /// Runs a turn of the input thread, and empties the inbox.
    pub(super) fn turn_input(&mut self, now: Time) -> Effects {
        let unread = self.inbox.len();
        self.arrivals.take_wake_up();
        match self.input.as_mut().expect("the input thread runs").turn(now).unwrap() {
            input::InputStep::Again => self.input_due = Some(now),
            input::InputStep::Wait(wait) => {
                self.input_due = wait.timeout.map(|timeout| now + timeout);
                self.input_waits_for_capacity = wait.for_inbox;
            }
            input::InputStep::End => self.end_input(),
        }
        let delivered = self.inbox.try_iter().skip(unread).map(|it| it.msg_id).collect();
        Effects { delivered, events: self.events.try_iter().collect(), ..Effects::default() }
    }

    pub(super) fn end_input(&mut self) {
        self.input = None;
        self.input_due = None;
    }
}
