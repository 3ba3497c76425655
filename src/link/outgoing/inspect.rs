//! Removes times and counters from the sending half, so that the model can compare states.

use std::time::Duration;

use super::Outgoing;
use crate::id::IncarnationNumber;
use crate::link::PeerStatus;
use crate::link::frame::{Payload, StreamId};

impl Outgoing {
    /// Sets all times to `now`, and forgets counters and measurements.
    pub(crate) fn reset_times(&mut self, now: Duration) {
        self.peer.reset_times(now);
        self.streams.reset_times(now);
        self.pacer.reset_times(&self.limits, now);
        self.heartbeats.handle_sent(now);
        self.heartbeats.handle_progress(now);
    }

    /// Returns the payloads that were acknowledged since the last call, in order.
    pub(crate) fn take_acknowledged(&mut self) -> Vec<Payload> {
        let mut acknowledged = Vec::new();
        for stream in StreamId::all() {
            acknowledged.extend(self.streams[stream].take_acknowledged());
        }
        acknowledged
    }

    /// Returns the retransmission epoch of the first stream. It begins with 1.
    pub(crate) fn epochs(&self) -> u32 {
        self.streams[StreamId::MAILBOX].epoch.to_wire()
    }

    /// Whether the sending half received this status. The acknowledgement from the peer is not compared.
    pub(crate) fn knows(&self, status: &PeerStatus) -> bool {
        let state = |status: &PeerStatus| {
            let PeerStatus { incarnation, presence, max_message, settled, ack_to_send, .. } =
                *status;
            (incarnation, presence, max_message, settled, ack_to_send)
        };
        state(self.peer.status()) == state(status)
    }

    /// The current process of the peer, if it is heard.
    pub(crate) fn listener(&self) -> Option<IncarnationNumber> {
        if self.peer.listens() { self.peer_process() } else { None }
    }
}
