//! Removes times and counters from the sending half, so that the model can compare states.

use std::time::Duration;

use super::{CongestionWindow, Outgoing, SendQueue};
use crate::id::IncarnationNumber;
use crate::link::PeerStatus;
use crate::link::frame::{Acknowledgement, Payload, StreamId};

impl Outgoing {
    /// Sets all times to `now`, and forgets counters and measurements.
    pub(crate) fn reset_times(&mut self, now: Duration) {
        self.last_sent = Some(now);
        self.confirmed = now;
        let (of, intake) = (Some(self.ends.incarnation), self.intake());
        self.peer.received_ack = Acknowledgement { of, intake, ..Acknowledgement::NONE };
        self.peer.heard_at = now;
        self.bytes_since_ack_request = 0;
        self.up_since = now;
        self.congestion = CongestionWindow::new(self.limits.frames, self.limits.window);
        self.probe.handle_progress(now);
        self.ack_requested_at = now;
        // The model uses the mailbox's stream only.
        self.turn = StreamId::MAILBOX;
        self.streams[StreamId::MAILBOX].forget_history(now);
        self.streams[1..].fill(SendQueue::default());
    }

    /// Returns the payloads that were acknowledged since the last call, in order.
    pub(crate) fn take_acknowledged(&mut self) -> Vec<Payload> {
        self.streams.iter_mut().flat_map(SendQueue::take_acknowledged).collect()
    }

    /// Returns the retransmission epoch of the first stream. It begins with 1.
    pub(crate) fn epochs(&self) -> u32 {
        self.streams[0].epoch.to_wire()
    }

    /// Whether the sending half has received this status. The acknowledgement from the peer is not
    /// compared.
    pub(crate) fn knows(&self, status: &PeerStatus) -> bool {
        let state = |status: &PeerStatus| {
            let PeerStatus { incarnation, presence, max_message, settled, ack_to_send, .. } =
                *status;
            (incarnation, presence, max_message, settled, ack_to_send)
        };
        state(&self.peer) == state(status)
    }

    /// The current process of the peer, if it is heard.
    pub(crate) fn listener(&self) -> Option<IncarnationNumber> {
        self.peer.incarnation.filter(|_| self.peer.presence.listens())
    }
}
