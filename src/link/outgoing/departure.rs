//! This server's progress in leaving a link.

/// The progress of the goodbye, which is the last payload of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Departure {
    /// This server has not left.
    Staying,
    /// This server removed the peer and then added it again, so the link continues despite the
    /// earlier goodbye.
    Resumed,
    /// Nothing more will be pushed. The goodbye follows once all streams are empty.
    GoodbyeDue,
    /// The goodbye has been queued. It may already have been sent and acknowledged.
    GoodbyeQueued,
}

impl Departure {
    pub(super) fn is_leaving(self) -> bool {
        matches!(self, Self::GoodbyeDue | Self::GoodbyeQueued)
    }

    /// Schedules the goodbye to be queued again, because the earlier one was dropped or went to a
    /// previous process of the peer.
    pub(super) fn repeat_goodbye(&mut self) {
        if *self == Self::GoodbyeQueued {
            *self = Self::GoodbyeDue;
        }
    }
}
