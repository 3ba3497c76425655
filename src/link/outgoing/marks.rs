//! Follows the envelopes for which a flush waits, until they have entered the peer's inbox.

use super::capacity::PeerAvailability;
use super::peer::PeerView;
use super::send_queue::EnvelopeClass;
use super::streams::SendStreams;
use crate::link::frame::{STREAMS, SequenceNumber, StreamId};
use crate::time::Time;

/// The point in a stream up to which a flush waits. A flush waits for ordinary envelopes and for
/// *responses* (answers and replies). The mark records the newest payloads that held such envelopes
/// when it was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamMark {
    pub(super) stream: StreamId,
    /// The newest payload with an ordinary envelope, if there is one.
    ordinary: Option<SequenceNumber>,
    /// The newest payload with an ordinary envelope or a response.
    newest: SequenceNumber,
}

impl StreamMark {
    /// Marks the ordinary envelopes and the responses that the stream holds now. Returns `None` if
    /// all of them have entered the peer's inbox.
    pub(crate) fn new(streams: &SendStreams, stream: StreamId) -> Option<Self> {
        if stream == StreamId::QUESTIONS {
            return None;
        }
        let queue = &streams[stream];
        let newest = queue.newest_unacknowledged(EnvelopeClass::WithoutOrReturn)?;
        Some(Self {
            stream,
            ordinary: queue.newest_unacknowledged(EnvelopeClass::Ordinary),
            newest,
        })
    }

    /// Returns whether an envelope up to the mark must still enter the peer's inbox. Envelopes that
    /// were returned to the application do not count. Responses count only while they are
    /// [awaited](Self::awaits_responses).
    pub(crate) fn is_pending(self, streams: &SendStreams, peer: &PeerView, now: Time) -> bool {
        let queue = &streams[self.stream];
        if self.ordinary.is_some_and(|newest| !queue.has_entered(EnvelopeClass::Ordinary, newest)) {
            return true;
        }
        Self::awaits_responses(peer, now)
            && !queue.has_entered(EnvelopeClass::WithoutOrReturn, self.newest)
    }

    /// Returns whether a flush waits for responses, which it does only while the peer is up with an
    /// open inbox. A response is meant for one process of the peer, and a process that is away may
    /// never come back. For example, a client often exits after it has received its answer, but
    /// before it has acknowledged that answer.
    pub(crate) fn awaits_responses(peer: &PeerView, now: Time) -> bool {
        peer.availability(now) == PeerAvailability::Receiving
    }
}

/// For each stream, the newest payload whose acknowledgement a flush has requested.
///
/// One request per payload suffices, because reminders follow if the request is lost. With one
/// request per flush, a program that flushes in a loop could fill a slow link with requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RequestedMarks([Option<SequenceNumber>; STREAMS]);

impl RequestedMarks {
    /// Returns whether to request an acknowledgement for `mark`: all payloads up to the mark have
    /// been sent, and no earlier request covers them.
    pub(super) fn is_due(&self, mark: StreamMark, streams: &SendStreams) -> bool {
        let is_sent = streams[mark.stream].next().sequence > mark.newest;
        is_sent && self.0[mark.stream] < Some(mark.newest)
    }

    pub(super) fn insert(&mut self, mark: StreamMark) {
        self.0[mark.stream] = Some(mark.newest);
    }
}
