//! Makes a process notice that it was restored from a snapshot of its memory.
//!
//! Such a process keeps its incarnation, so only an acknowledgement of unsent data can reveal it.
//! To make sure that it gets one, a link keeps *leaping*: it leaves out more sequence numbers of an
//! empty stream than any window holds. The stream's next frame tells the peer, whose
//! acknowledgements follow, and are from then on false for every earlier copy of this process.
//!
//! A restored process cannot catch up by sending. Nor can it by leaping, because each leap takes a
//! new frame of the peer whose acknowledgement is not false. No clock decides what is false, so a
//! pause or a late frame causes no alarm.

use std::time::Duration;

use super::streams::Streams;
use crate::link::frame::{Position, Progress, Sequence, StreamId};
use crate::link::{FRAME_OVERHEAD, PeerStatus};
use crate::time::Time;

/// How many sequence numbers a leap leaves out.
pub(crate) const LEAP: usize = u32::MAX as usize / FRAME_OVERHEAD + 1;

/// A link leaps at most once in this time, so that its sequence numbers last for 87 years.
pub(crate) const LEAP_INTERVAL: Duration = Duration::from_millis(10);

/// Returns a value that changes with the progress of a stream, but not with its leaps. It is good
/// only for comparing. No window holds a whole leap of payloads, so progress cannot pass for one.
pub(super) fn without_leaps(progress: Progress) -> Progress {
    let reduce = |sequence: Sequence| {
        // The remainder plus one is a valid sequence number, so the fallback is never used.
        Sequence::from_wire(sequence.to_wire() % LEAP as u64 + 1).unwrap_or(sequence)
    };
    let arrived = Position { sequence: reduce(progress.arrived.sequence), ..progress.arrived };
    Progress { next: reduce(progress.next), arrived, ..progress }
}

/// Decides when a link leaps, and when it has to tell the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Leaps {
    /// When the peer sent the frame that allowed the last leap, by the clock of its process.
    allowed_at: Time,
    /// A stream that has sent no frame since its leap, and when to send a heartbeat for it.
    untold: Option<(StreamId, Time)>,
}

impl Leaps {
    /// Forgets the clock of the peer's previous process.
    pub(super) fn handle_restart(&mut self) {
        self.allowed_at = Time::START;
    }

    /// Leaps if the status stems from a new frame. Its acknowledgement must be for this process, and
    /// not false.
    ///
    /// The peer learns of the leap within the `heartbeat` interval. On an idle link, the next
    /// periodic heartbeat tells it, so that costs no frame.
    pub(super) fn handle_status(
        &mut self,
        status: &PeerStatus,
        streams: &mut Streams,
        heartbeat: Duration,
    ) {
        if status.peer_time < self.allowed_at + LEAP_INTERVAL {
            return;
        }
        let Some(stream) = StreamId::all().find(|stream| streams[*stream].is_idle()) else {
            return;
        };
        streams[stream].skip(LEAP);
        self.allowed_at = status.peer_time;
        self.untold = Some((stream, self.due().unwrap_or(status.heard_at + heartbeat)));
    }

    pub(super) fn handle_sent(&mut self, stream: StreamId) {
        self.untold.take_if(|(leaped, _)| *leaped == stream);
    }

    /// Returns the stream that has yet to tell the peer of its leap.
    pub(super) fn untold(&self) -> Option<StreamId> {
        self.untold.map(|(stream, _)| stream)
    }

    /// Returns when that stream must send a heartbeat at the latest.
    pub(super) fn due(&self) -> Option<Time> {
        self.untold.map(|(_, due)| due)
    }

    /// Sets the timer as if the last leap was at `now`, so that the model checker can compare states.
    #[cfg(test)]
    pub(super) fn reset_times(&mut self, now: Time, heartbeat: Duration) {
        self.untold = self.untold.map(|(stream, _)| (stream, now + heartbeat));
    }
}
