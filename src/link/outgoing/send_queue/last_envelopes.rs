//! Tracks how far a stream must be acknowledged before a flush or an ending can stop waiting.

use crate::link::frame::{LastSlots, SequenceNumber};

/// A class of envelopes for which a flush or an ending waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnvelopeClass {
    Ordinary,
    /// All envelopes sent without `or_return`: the ordinary ones, and those for one process of the
    /// peer, such as answers and replies.
    WithoutOrReturn,
}

/// The position of an envelope in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct EnvelopePosition {
    pub(super) sequence: SequenceNumber,
    pub(super) slot: u32,
}

impl EnvelopeClass {
    /// Returns the position of a payload's last envelope of this class, if it has one. `sequence`
    /// and `slots` describe the payload.
    pub(super) fn last_in(
        self,
        sequence: SequenceNumber,
        slots: LastSlots,
    ) -> Option<EnvelopePosition> {
        let slot = match self {
            Self::Ordinary => slots.ordinary?,
            Self::WithoutOrReturn => slots.without_or_return?,
        };
        Some(EnvelopePosition { sequence, slot })
    }
}

/// The position of the newest envelope of each `EnvelopeClass` that a stream has queued. These
/// envelopes may have been acknowledged since.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LastEnvelopes {
    ordinary: Option<EnvelopePosition>,
    without_or_return: Option<EnvelopePosition>,
}

impl LastEnvelopes {
    pub(super) fn among(payloads: impl Iterator<Item = (SequenceNumber, LastSlots)>) -> Self {
        let mut last = Self::default();
        for (sequence, slots) in payloads {
            last.record(sequence, slots);
        }
        last
    }

    /// Records the next payload of the stream.
    pub(super) fn record(&mut self, sequence: SequenceNumber, slots: LastSlots) {
        if let Some(last) = EnvelopeClass::Ordinary.last_in(sequence, slots) {
            self.ordinary = Some(last);
        }
        if let Some(last) = EnvelopeClass::WithoutOrReturn.last_in(sequence, slots) {
            self.without_or_return = Some(last);
        }
    }

    /// Returns the sequence number of the payload that holds the newest envelope of `class`.
    /// Returns `None` if there is no such envelope at or after position `first`.
    pub(super) fn newest_from(
        &self,
        class: EnvelopeClass,
        first: EnvelopePosition,
    ) -> Option<SequenceNumber> {
        let newest = match class {
            EnvelopeClass::Ordinary => self.ordinary?,
            EnvelopeClass::WithoutOrReturn => self.without_or_return?,
        };
        (newest >= first).then_some(newest.sequence)
    }
}
