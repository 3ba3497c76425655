//! Observes the channel between the threads of a process, and decides when its messages arrive.

use crossbeam_channel::{Receiver, Sender, TryRecvError, bounded, unbounded};

use crate::link::frame::InboxState;
use crate::tests::sim::context::Context;
use crate::tests::sim::id::ProcessId;
use crate::threads::channels::feedback::PeerFeedback;

/// The channel from the input thread to the output thread. The simulation forwards each message.
///
/// Real threads run at the same time, so a message can arrive in the middle of the output thread's
/// turn, and the application can react to it within that same turn. To imitate this, the simulation
/// forwards only some messages before a turn, and the rest between its two halves.
pub(super) struct FeedbackTap {
    from_input: Receiver<PeerFeedback>,
    /// `None` after the input thread ends.
    to_output: Option<Sender<PeerFeedback>>,
    /// Shows how many forwarded messages the output thread has not taken yet.
    forwarded: Receiver<PeerFeedback>,
}

impl FeedbackTap {
    /// Returns the tap, with the sender for the input thread and the receiver for the output
    /// thread.
    pub(super) fn new(capacity: usize) -> (Self, (Sender<PeerFeedback>, Receiver<PeerFeedback>)) {
        let (input_end, from_input) = bounded(capacity);
        let (to_output, output_end) = unbounded();
        let tap = Self { from_input, to_output: Some(to_output), forwarded: output_end.clone() };
        (tap, (input_end, output_end))
    }

    /// Returns whether the output thread has a reason to wake: a message is waiting, or the input
    /// thread has ended and the output thread has not learned that yet.
    pub(super) fn is_ready(&self, input_has_ended: bool) -> bool {
        let ended = input_has_ended && self.to_output.is_some();
        ended || !self.from_input.is_empty()
    }

    /// Whether the output thread has taken all messages that were forwarded.
    pub(super) fn is_taken(&self) -> bool {
        self.forwarded.is_empty()
    }

    /// Forwards the messages that arrive before a turn.
    pub(super) fn forward_some(&mut self, own: ProcessId, world: &mut Context<'_>) {
        while world.rng.u32(..4) != 0 && self.forward_one(own, world) {}
    }

    /// Forwards the messages that arrive in the middle of a turn. Returns whether there were any.
    pub(super) fn forward_rest(&mut self, own: ProcessId, world: &mut Context<'_>) -> bool {
        let has_messages = !self.from_input.is_empty();
        while !self.from_input.is_empty() {
            self.forward_one(own, world);
        }
        has_messages
    }

    /// Forwards the next message, and tells the audit if it reports a removal or a closed inbox.
    /// Returns `false` if there was no message.
    fn forward_one(&mut self, own: ProcessId, world: &mut Context<'_>) -> bool {
        let feedback = match self.from_input.try_recv() {
            Ok(feedback) => feedback,
            Err(TryRecvError::Empty) => return false,
            Err(TryRecvError::Disconnected) => {
                self.to_output = None;
                return false;
            }
        };
        let PeerFeedback { peer, status } = feedback;
        let ack = status.received_ack;
        let is_for_this_process = ack.of.is_some_and(|process| process.to_wire() == own);
        let link = world.audit.link(own, peer);
        match (ack.inbox, status.incarnation) {
            (InboxState::Removed, _) => link.handle_removal_by_peer(),
            (InboxState::Closed | InboxState::Ended, Some(process)) if is_for_this_process => {
                link.handle_clean_stop(process.to_wire());
            }
            _ => {}
        }
        self.to_output.as_ref().expect("an output thread").send(feedback).unwrap();
        true
    }
}
