//! A test bench: an input thread whose channels lead to the test instead of to other threads.

use std::collections::VecDeque;

use crossbeam_channel::{bounded, unbounded};

use super::*;
use crate::link::LinkLimits;
use crate::server::assembly::ServerParts;
use crate::tests::fixtures::{assemble, options, pack};

pub(super) const HEARTBEAT: Duration = ms(1_000);

/// A frame receiver that returns prepared frames and rejections, and records its calls.
pub(super) struct ScriptedReceiver {
    frames: Receiver<ReceivedFrame>,
    rejections: VecDeque<RejectedConnection>,
    calls: Sender<ReceiverCall>,
    interruptions: Receiver<Interruption>,
}

/// What another thread does in the middle of a turn, while the input thread reads frames.
type Interruption = Box<dyn FnOnce() + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReceiverCall {
    Wait(Option<Duration>),
    Rearm,
}

impl FrameReceiver for ScriptedReceiver {
    fn receive(&mut self) -> io::Result<Option<ReceivedFrame>> {
        for interrupt in self.interruptions.try_iter() {
            interrupt();
        }
        Ok(self.frames.try_recv().ok())
    }

    fn poll_rejection(&mut self) -> Option<RejectedConnection> {
        self.rejections.pop_front()
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.calls.send(ReceiverCall::Wait(timeout)).map_err(io::Error::other)
    }

    fn rearm(&mut self) -> io::Result<()> {
        self.calls.send(ReceiverCall::Rearm).map_err(io::Error::other)
    }
}

/// The input thread of a server, and the other ends of its channels.
pub(super) struct Bench {
    pub(super) input: InputThread,
    pub(super) frames: Sender<ReceivedFrame>,
    pub(super) calls: Receiver<ReceiverCall>,
    pub(super) inbox: Receiver<Envelope>,
    pub(super) feedback: Receiver<PeerFeedback>,
    pub(super) input_commands: Sender<InputCommand>,
    pub(super) events: Receiver<Event>,
    pub(super) interrupt: Sender<Interruption>,
}

/// The capacities and timeouts of a bench.
pub(super) struct Bounds {
    pub(super) peers: &'static [Pid],
    /// The capacity of the inbox, in envelopes.
    pub(super) inbox: usize,
    /// The send window, which is also the byte limit of the inbox.
    pub(super) window: usize,
    pub(super) feedback: usize,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) rejections: usize,
    pub(super) heartbeat: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            peers: &[PEER],
            inbox: 10,
            window: 10_000,
            feedback: 10,
            idle_timeout: None,
            rejections: 0,
            heartbeat: HEARTBEAT,
        }
    }
}

impl Bench {
    pub(super) fn new(bounds: &Bounds) -> Self {
        let Bounds { inbox, window, idle_timeout, heartbeat, .. } = *bounds;
        let limits = LinkLimits { window, heartbeat, ..LinkLimits::TEST };
        let peers = bounds.peers.to_vec();
        let options =
            ServerOptions { peers, limits, inbox_capacity: inbox, idle_timeout, ..options() };
        let (feedback_end, feedback) = bounded(bounds.feedback);
        let (parts, ..) = assemble(options, (feedback_end, feedback.clone()), at(0));
        let ServerParts { mut input, mailbox, events, .. } = parts;

        let (frames, arrivals) = unbounded();
        let (calls_end, calls) = unbounded();
        let (interrupt, interruptions) = unbounded();
        let (input_commands, command_receiver) = bounded(4);
        let refused = RejectedConnection { reason: Rejection::UnlistedKey, address: None };
        let rejections = std::iter::repeat_n(refused, bounds.rejections).collect();
        let script =
            ScriptedReceiver { frames: arrivals, rejections, calls: calls_end, interruptions };
        input.frame_receiver = Box::new(script);
        input.channels.input_commands = command_receiver;
        Self {
            input,
            frames,
            calls,
            inbox: mailbox.inbox,
            feedback,
            input_commands,
            events,
            interrupt,
        }
    }

    pub(super) fn put(&self, sequence: u64, payload: Payload) {
        self.put_frame(header(sequence), payload);
    }

    pub(super) fn put_frame(&self, header: FrameHeader, payload: Payload) {
        let frame = Ok(Frame { header, payload });
        self.frames.send(ReceivedFrame { frame, authenticated: None }).unwrap();
    }

    pub(super) fn turn(&mut self, millis: u64) -> InputStep {
        self.input.turn(at(millis)).unwrap()
    }

    /// Runs a turn, and returns what the thread then waits for. Panics if it does not wait.
    pub(super) fn waits(&mut self, millis: u64) -> InputWait {
        let next = self.turn(millis);
        let InputStep::Wait(wait) = next else { panic!("{next:?}") };
        wait
    }

    /// Runs a turn, and panics unless the thread then waits. Returns whether it waits because the
    /// inbox is full.
    pub(super) fn is_full(&mut self, millis: u64) -> bool {
        self.waits(millis).timeout.is_some_and(|timeout| timeout <= INBOX_POLL_INTERVAL)
    }

    /// Announces an ending, as the output thread does.
    pub(super) fn end(&mut self, ending: Ending) {
        self.input_commands.send(InputCommand::End(ending)).unwrap();
    }
}

pub(super) fn batch(messages: &[&'static str]) -> Payload {
    pack(&messages.iter().map(|message| Envelope::to(OWN, *message)).collect::<Vec<_>>())
}
