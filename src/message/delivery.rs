//! The delivery options of an envelope, and whether it is a question or an answer.

/// Whether an envelope is a question, an answer, or neither.
///
/// An outgoing envelope has its role in bits 6 and 7. The receiver shifts it to bits 4 and 5, which
/// are never sent. A question that the application forwards thus becomes an ordinary message. That
/// is intended, because no [`Asker`](crate::Asker) on the forwarding server waits for an answer.
///
/// The conversions run for every envelope, so they only shift and mask bits.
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
    /// answer. Both bits are zero for an ordinary message. They are also zero for a question that
    /// the application forwards, because no `Asker` of this server waits for its answer.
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

    /// Returns the role in which the envelope is sent: question, answer or ordinary message. A
    /// received question that the application forwards is sent as an ordinary message, because
    /// nothing on this server waits for its answer.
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

    /// Returns a byte with `for_incarnation` in bit 3 and `or_return` in bit 4.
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

    /// Returns whether the envelope was sent with `for_incarnation` or `or_return`. Such an
    /// envelope is meant for only one process of the peer, so it is not resent after a restart.
    pub(crate) const fn is_for_one_process(self) -> bool {
        self.has_any_of(Self::FOR_INCARNATION.or(Self::OR_RETURN))
    }
}
