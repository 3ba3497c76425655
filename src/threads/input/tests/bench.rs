//! An input thread for tests, which hold the other ends of its channels.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};

use crossbeam_channel::{bounded, unbounded};

use crate::id::Incarnation;
use crate::link::frame::{Acknowledgement, Epoch, Position, Sequence, Stamp, StreamId};
use crate::link::wire::Batch;
use crate::link::{Ends, Incoming, Limits};
use crate::message::Envelope;
use crate::threads::counters::Counters;
use crate::threads::events::EventChannel;
use crate::threads::questions::Questions;

use super::*;

pub(super) const OWN: Pid = Pid::new(1);
pub(super) const PEER: Pid = Pid::new(2);
pub(super) const HEARTBEAT: Duration = at(1_000);
pub(super) const LINGER: Duration = at(3_000);

pub(super) const fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// An inlet that returns prepared frames and rejections, and records its calls.
pub(super) struct Script {
    frames: Receiver<Received>,
    rejections: VecDeque<Rejected>,
    calls: Sender<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Wait(Option<Duration>),
    Rearm,
}

impl Inlet for Script {
    fn receive(&mut self) -> io::Result<Option<Received>> {
        Ok(self.frames.try_recv().ok())
    }

    fn last_address(&mut self) -> Option<IpAddr> {
        Some(Ipv4Addr::LOCALHOST.into())
    }

    fn poll_rejection(&mut self) -> Option<Rejected> {
        self.rejections.pop_front()
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.calls.send(Call::Wait(timeout)).map_err(io::Error::other)
    }

    fn rearm(&mut self) {
        self.calls.send(Call::Rearm).unwrap();
    }
}

/// The input thread of a server with one peer, and the other ends of its channels.
pub(super) struct Bench {
    pub(super) input: Input,
    pub(super) frames: Sender<Received>,
    pub(super) calls: Receiver<Call>,
    pub(super) inbox: Receiver<Envelope>,
    pub(super) feedback: Receiver<Feedback>,
    pub(super) control: Sender<Stage>,
    pub(super) events: Receiver<Event>,
    pub(super) counters: Arc<Counters>,
}

/// The capacities and timeouts of a bench.
pub(super) struct Bounds {
    /// In envelopes.
    pub(super) inbox: usize,
    /// In bytes.
    pub(super) window: usize,
    pub(super) feedback: usize,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) rejections: usize,
    pub(super) heartbeat: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            inbox: 10,
            window: 10_000,
            feedback: 10,
            idle_timeout: None,
            rejections: 0,
            heartbeat: HEARTBEAT,
        }
    }
}

fn incoming(window: usize) -> Incoming {
    let ends = Ends {
        cluster: ClusterId::new(None),
        own: OWN,
        peer: PEER,
        incarnation: Incarnation::from_wire(7).unwrap(),
    };
    let limits = Limits { window, min_backlog: window, ..Limits::TEST };
    Incoming::new(ends, limits, at(0))
}

impl Bench {
    pub(super) fn new(bounds: &Bounds) -> Self {
        let (frames, arrivals) = unbounded();
        let (calls_end, calls) = unbounded();
        let (inbox_end, inbox) = bounded(bounds.inbox);
        let (feedback_end, feedback) = bounded(bounds.feedback);
        let (control, control_end) = bounded(4);
        let counters = Arc::new(Counters::new(&[PEER]));
        let questions = Questions::new(&[PEER]);
        let (channel, events) = EventChannel::new(Arc::clone(&counters));
        let link = incoming(bounds.window);
        let refused = Rejected { reason: Rejection::Stranger, address: None };
        let rejections = std::iter::repeat_n(refused, bounds.rejections).collect();
        let setup = Setup {
            own: OWN,
            cluster: ClusterId::new(None),
            peers: Peers::new(vec![PeerReceiver::new(
                link,
                &channel,
                Arc::clone(&questions),
                counters.of(PEER).unwrap(),
            )]),
            inlet: Box::new(Script { frames: arrivals, rejections, calls: calls_end }),
            inbox: Some(BoundedInbox::new(inbox_end, bounds.window, Arc::clone(&questions))),
            changes: crossbeam_channel::never(),
            feedback: feedback_end,
            refused: crossbeam_channel::never(),
            control: control_end,
            refusals: Refusals::new(channel.refusals(), Arc::clone(&counters)),
            counters: Arc::clone(&counters),
            questions,
            linger: LINGER,
            idle_timeout: bounds.idle_timeout,
            heartbeat: bounds.heartbeat,
        };
        let input = Input::new(setup, at(0));
        Self { input, frames, calls, inbox, feedback, control, events, counters }
    }

    pub(super) fn put(&self, sequence: u64, payload: Payload) {
        let frame = Ok(Frame { header: header(sequence), payload });
        self.frames.send(Received { frame, speaker: Speaker::Unproven }).unwrap();
    }

    pub(super) fn turn(&mut self, millis: u64) -> Next {
        self.input.turn(at(millis)).unwrap()
    }

    /// Runs a turn after which the thread waits.
    pub(super) fn waits(&mut self, millis: u64) -> Wait {
        let next = self.turn(millis);
        let Next::Wait(wait) = next else { panic!("{next:?}") };
        wait
    }

    /// Runs a turn after which the thread waits. Returns whether it waits because the inbox is
    /// full.
    pub(super) fn is_full(&mut self, millis: u64) -> bool {
        self.waits(millis).timeout.is_some_and(|timeout| timeout <= GLANCE)
    }

    /// Sends these stages of the shutdown, as the output thread does.
    pub(super) fn reach(&mut self, stages: &[Stage]) {
        stages.iter().for_each(|stage| self.control.send(*stage).unwrap());
    }
}

pub(super) fn header(sequence: u64) -> Header {
    Header {
        cluster: ClusterId::new(None),
        from: PEER,
        to: OWN,
        incarnation: Incarnation::from_wire(8).unwrap(),
        stream: StreamId::MAILBOX,
        position: Position::start_of(Sequence::from_wire(sequence).unwrap()),
        base: Sequence::FIRST,
        epoch: Epoch::FIRST,
        missed: 0,
        max_message: 1_000,
        wants_ack: false,
        stamp: Stamp::ZERO,
        settled: false,
        resumed: false,
        // The process that receives the frames.
        acknowledgement: Acknowledgement { of: Incarnation::from_wire(7), ..Acknowledgement::NONE },
    }
}

pub(super) fn batch(messages: &[&'static str]) -> Payload {
    let mut batch = Batch::default();
    messages.iter().for_each(|message| batch.push(&Envelope::to(OWN, *message)));
    batch.take()
}
