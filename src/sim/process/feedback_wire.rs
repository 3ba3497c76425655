//! Observes the channel between the threads of a process.

use std::collections::BTreeMap;

use crossbeam_channel::{Receiver, Sender, TryRecvError};

use super::Process;
use crate::id::{Incarnation, Pid};
use crate::link::frame::Intake;
use crate::sim::audit::ProcessId;
use crate::sim::world::Context;
use crate::threads::feedback::Feedback;

/// The channel from the input thread to the output thread. The simulation forwards each message, so
/// that it can observe them.
pub(super) struct FeedbackWire {
    pub(super) from_input: Receiver<Feedback>,
    /// The next message, if it was taken and not forwarded yet.
    pub(super) held: Option<Feedback>,
    /// `None` once the input thread has ended.
    pub(super) to_output: Option<Sender<Feedback>>,
    /// The process of each peer in the last forwarded status.
    pub(super) peer_processes: BTreeMap<Pid, Option<ProcessId>>,
}

impl FeedbackWire {
    /// Whether the output thread has a message to read, or will notice that the input thread has
    /// ended.
    pub(super) fn is_ready(&self, input_has_ended: bool) -> bool {
        let ended = input_has_ended && self.to_output.is_some();
        ended || self.held.is_some() || !self.from_input.is_empty()
    }

    pub(super) fn next(&mut self) -> Option<Feedback> {
        if self.held.is_some() {
            return self.held.take();
        }
        let next = self.from_input.try_recv();
        if next == Err(TryRecvError::Disconnected) {
            self.to_output = None;
        }
        next.ok()
    }

    pub(super) fn forward(&self, feedback: Feedback) {
        self.to_output.as_ref().expect("an output thread").send(feedback).unwrap();
    }
}

impl Process {
    /// Forwards some of the messages. Before each turn, these describe only one process per peer.
    /// So the model knows which process acknowledged an envelope.
    pub(super) fn forward_feedback(&mut self, world: &mut Context<'_>) {
        for count in 0.. {
            let Some(feedback) = self.feedback.next() else { return };
            let Feedback { peer, status } = feedback;
            let peer_process = status.incarnation.map(Incarnation::to_wire);
            let known = self.feedback.peer_processes.get(&peer) == Some(&peer_process);
            if count > 0 && (!known || world.rng.bool()) {
                return self.feedback.held = Some(feedback);
            }
            self.feedback.peer_processes.insert(peer, peer_process);
            if status.received_ack.intake != Intake::Open {
                world.audit.close(self.id, peer);
            }
            self.feedback.forward(feedback);
        }
    }
}
