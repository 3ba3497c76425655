//! The delivery options of an envelope, and whether it is a question or an answer.

/// Whether an envelope is a question, an answer, or neither.
///
/// If the application forwards a received question, it must travel as an ordinary message, because
/// no [`Asker`](crate::Asker) of this server waits for the answer. So this byte holds the role of
/// an outgoing envelope in bits 6 and 7, which are sent, and that of a received envelope in bits 4
/// and 5, which are not. The conversions run for every envelope, so they only shift and mask bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Role(u8);

impl Role {
    pub(crate) const MESSAGE: Self = Self(0);
    /// An [`Asker`](crate::Asker) waits for the answer to this envelope.
    pub(crate) const QUESTION: Self = Self(1 << 6);
    /// Marks an answer. It goes to the [`Asker`](crate::Asker) that asked, not into the inbox.
    pub(crate) const ANSWER: Self = Self(1 << 7);

    const TO_SEND: u8 = Self::QUESTION.0 | Self::ANSWER.0;
    const RECEIVED_SHIFT: u32 = 2;

    /// Returns a byte whose two highest bits mark the envelope on the wire as a question or an
    /// answer. If the application forwards an envelope that it has received, both bits are zero, so
    /// the envelope travels as an ordinary message.
    #[inline]
    pub(crate) const fn to_wire(self) -> u8 {
        self.0 & Self::TO_SEND
    }

    /// Reads the role from the two highest bits of a byte. Returns `None` if both are set, because
    /// no envelope is both a question and an answer.
    #[inline]
    pub(crate) const fn from_wire(bits: u8) -> Option<Self> {
        let role = bits & Self::TO_SEND;
        if role == Self::TO_SEND { None } else { Some(Self(role)) }
    }

    /// Returns whether the envelope is sent as a question, an answer or an ordinary message. If the
    /// application forwards an envelope that it has received, it is always an ordinary message.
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

/// The delivery options of an envelope, `for_incarnation` and `or_return`. Each is one bit, at the
/// same position as in the wire format (`link/wire/batch.rs`). A received envelope has neither.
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

    /// Reads the options from bits 3 and 4 of a byte.
    #[inline]
    pub(crate) const fn from_wire(bits: u8) -> Self {
        Self(bits & Self::ALL.0)
    }

    /// Returns the options that are set in `self` or in `other`.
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

    /// Returns whether the envelope must not be resent to a new process if the peer restarts. That
    /// is the case if it was sent with `for_incarnation` or `or_return`.
    pub(crate) const fn is_for_one_process(self) -> bool {
        self.has_any_of(Self::FOR_INCARNATION.or(Self::OR_RETURN))
    }
}
