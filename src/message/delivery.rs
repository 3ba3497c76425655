//! The delivery options of an envelope, and whether it is a question or an answer.

/// Whether an envelope is a question, an answer, or neither.
///
/// Envelopes to send and received envelopes use different bits, so a received question that the
/// application forwards becomes an ordinary message: no [`Asker`](crate::Asker) of this server
/// waits for its answer. The conversions only shift and mask bits, because they run for every
/// envelope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Role(u8);

impl Role {
    pub(crate) const MESSAGE: Self = Self(0);
    /// An [`Asker`](crate::Asker) waits for the answer to this envelope.
    pub(crate) const QUESTION: Self = Self(1 << 6);
    /// This envelope goes to an [`Asker`](crate::Asker), not into the inbox.
    pub(crate) const ANSWER: Self = Self(1 << 7);

    const TO_SEND: u8 = Self::QUESTION.0 | Self::ANSWER.0;
    const RECEIVED_SHIFT: u32 = 2;

    /// Returns the two highest bits. They are zero for a received envelope.
    #[inline]
    pub(crate) const fn to_wire(self) -> u8 {
        self.0 & Self::TO_SEND
    }

    /// Reads the two highest bits. Returns `None` if both are set.
    #[inline]
    pub(crate) const fn from_wire(bits: u8) -> Option<Self> {
        let role = bits & Self::TO_SEND;
        if role == Self::TO_SEND { None } else { Some(Self(role)) }
    }

    /// Returns the role with which the envelope is sent. A received envelope becomes an ordinary
    /// message.
    #[inline]
    pub(crate) const fn sent(self) -> Self {
        Self(self.to_wire())
    }

    /// Returns the role that the receiver sees.
    #[inline]
    pub(crate) const fn received(self) -> Self {
        Self(self.0 >> Self::RECEIVED_SHIFT)
    }

    pub(super) const fn is_question(self) -> bool {
        self.0 & (Self::QUESTION.0 | Self::QUESTION.received().0) != 0
    }

    /// Returns whether this is a received answer.
    #[inline]
    pub(crate) const fn answers(self) -> bool {
        self.0 & Self::ANSWER.received().0 != 0
    }
}

/// The delivery options of an envelope: two bits, in the same places as in a batch. They are both
/// clear in a received envelope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Delivery(u8);

impl Delivery {
    /// [`Envelope::for_incarnation`](crate::Envelope::for_incarnation)
    pub(crate) const FOR_INCARNATION: Self = Self(1 << 3);
    /// [`Envelope::or_return`](crate::Envelope::or_return)
    pub(crate) const OR_RETURN: Self = Self(1 << 4);

    pub(crate) const NONE: Self = Self(0);
    const ALL: Self = Self::FOR_INCARNATION.or(Self::OR_RETURN);

    /// Returns the options as bits 3 and 4 of a byte.
    #[inline]
    pub(crate) const fn to_wire(self) -> u8 {
        self.0
    }

    /// Reads bits 3 and 4 of a byte.
    #[inline]
    pub(crate) const fn from_wire(bits: u8) -> Self {
        Self(bits & Self::ALL.0)
    }

    /// Combines the options of both.
    #[inline]
    pub(crate) const fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    const fn has_any_of(self, wanted: Self) -> bool {
        self.0 & wanted.0 != 0
    }

    pub(crate) const fn is_for_incarnation(self) -> bool {
        self.has_any_of(Self::FOR_INCARNATION)
    }

    pub(crate) const fn never_waits(self) -> bool {
        self.has_any_of(Self::OR_RETURN)
    }

    /// Returns whether only one process of the peer may receive the envelope.
    pub(crate) const fn is_for_one_process(self) -> bool {
        self.has_any_of(Self::FOR_INCARNATION.or(Self::OR_RETURN))
    }
}
