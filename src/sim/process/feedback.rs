//! Observes the channel between the threads of a process.

use std::collections::BTreeMap;

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, unbounded};

use crate::id::{IncarnationNumber, Pid};
use crate::link::frame::Intake;
use crate::sim::context::Context;
use crate::sim::id::ProcessId;
use crate::threads::feedback::Feedback;

/// The channel from the input thread to the output thread. The simulation forwards each message, so
/// that it can observe them.
pub(super) struct FeedbackTap {
    from_input: Receiver<Feedback>,
    /// The next message, if it was taken and not forwarded yet.
    held: Option<Feedback>,
    /// `None` after the input thread ends.
    to_output: Option<Sender<Feedback>>,
    /// The process of each peer in the last forwarded status.
    pub(super) peer_processes: BTreeMap<Pid, Option<ProcessId>>,
}

impl FeedbackTap {
    /// Also returns the ends for the input thread and for the output thread.
    pub(super) fn new(capacity: usize) -> (Self, (Sender<Feedback>, Receiver<Feedback>)) {
        let (input_end, from_input) = bounded(capacity);
        let (to_output, output_end) = unbounded();
        let tap = Self {
            from_input,
            held: None,
            to_output: Some(to_output),
            peer_processes: BTreeMap::new(),
        };
        (tap, (input_end, output_end))
    }

    /// The process of a peer that the output thread knows.
    pub(super) fn process_of(&self, peer: Pid) -> Option<ProcessId> {
        *self.peer_processes.get(&peer)?
    }

    /// Whether a message is waiting for the output thread, or that thread will notice that the input thread ended.
    pub(super) fn is_ready(&self, input_has_ended: bool) -> bool {
        let ended = input_has_ended && self.to_output.is_some();
        ended || self.held.is_some() || !self.from_input.is_empty()
    }

    fn next(&mut self) -> Option<Feedback> {
        if self.held.is_some() {
            return self.held.take();
        }
        let next = self.from_input.try_recv();
        if next == Err(TryRecvError::Disconnected) {
            self.to_output = None;
        }
        next.ok()
    }

    /// Forwards some of the messages. Before each turn, these describe only one process per peer,
    /// so the audit knows which process acknowledged an envelope.
    pub(super) fn forward(&mut self, own: ProcessId, world: &mut Context<'_>) {
        for count in 0.. {
            let Some(feedback) = self.next() else { return };
            let Feedback { peer, status } = feedback;
            let peer_process = status.incarnation.map(IncarnationNumber::to_wire);
            let known = self.peer_processes.get(&peer) == Some(&peer_process);
            if count > 0 && (!known || world.rng.bool()) {
                self.held = Some(feedback);
                return;
            }
            self.peer_processes.insert(peer, peer_process);
            if status.received_ack.intake != Intake::Open {
                world.audit.link(own, peer).close();
            }
            self.to_output.as_ref().expect("an output thread").send(feedback).unwrap();
        }
    }
}
