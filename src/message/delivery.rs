//! The delivery options of an envelope, and whether it is a question or an answer.

/// Whether an envelope is a question, an answer, or neither.
///
/// The role is one byte. An outgoing envelope uses bit 6 for a question, and bit 7 for an answer.
/// The receiver shifts these two bits down, so a received question has bit 4 set, a received answer
/// has bit 5 set, and bits 6 and 7 are zero.
///
/// Only bits 6 and 7 are sent. So if the application forwards a received question, the next server
/// gets an ordinary message. That is intended, because no [`Asker`](crate::Asker) on the forwarding
/// server waits for an answer.
///
/// The conversions run for every envelope, so they only shift and mask bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct EnvelopeRole(u8);

impl EnvelopeRole {
    pub(crate) const MESSAGE: Self = Self(0);
    /// Marks a question. An [`Asker`](crate::Asker) waits for the answer to it.
    pub(crate) const QUESTION: Self = Self(1 << 6);
    /// Marks an answer. It goes to the [`Asker`](crate::Asker) that asked, not into the inbox.
    pub(crate) const ANSWER: Self = Self(1 << 7);
    /// Marks a received message whose sender has used `or_return` or `for_incarnation`, so that it
    /// does not count as ordinary. Only the receiver sets this bit, and it never goes on the wire.
    pub(crate) const EXPENDABLE: Self = Self(1);

    const TO_SEND: u8 = Self::QUESTION.0 | Self::ANSWER.0;
    const RECEIVED_SHIFT: u32 = 2;

    /// Returns the bits to send: bit 6 for an outgoing question, bit 7 for an outgoing answer, and
    /// zero for any other envelope.
    #[inline]
    pub(crate) const fn to_wire(self) -> u8 {
        self.0 & Self::TO_SEND
    }

    /// Reads from a byte whether an envelope is a question (bit 6), an answer (bit 7), or neither.
    /// Returns `None` if both bits are set, which is invalid.
    #[inline]
    pub(crate) const fn from_wire(bits: u8) -> Option<Self> {
        let role = bits & Self::TO_SEND;
        if role == Self::TO_SEND { None } else { Some(Self(role)) }
    }

    /// Returns the role with which the envelope is sent. A received question becomes an ordinary
    /// message if the application forwards it, because nothing on this server waits for its answer.
    #[inline]
    pub(crate) const fn sent(self) -> Self {
        Self(self.to_wire())
    }

    /// Converts the role of an outgoing envelope into the role that its receiver sees, by shifting
    /// bits 6 and 7 to bits 4 and 5.
    #[inline]
    pub(crate) const fn received(self) -> Self {
        Self(self.0 >> Self::RECEIVED_SHIFT)
    }

    pub(super) const fn is_question(self) -> bool {
        self.0 & (Self::QUESTION.0 | Self::QUESTION.received().0) != 0
    }

    /// Returns whether this is a received answer.
    #[inline]
    pub(crate) const fn is_received_answer(self) -> bool {
        self.0 & Self::ANSWER.received().0 != 0
    }
}

/// The delivery options of an envelope, `for_incarnation` and `or_return`. Each is one bit, at the
/// same position as in the wire format (`link/wire/batch.rs`). A received envelope has neither.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct DeliveryOptions(u8);

impl DeliveryOptions {
    /// [`Envelope::for_incarnation`](crate::Envelope::for_incarnation)
    pub(crate) const FOR_INCARNATION: Self = Self(1 << 3);
    /// [`Envelope::or_return`](crate::Envelope::or_return)
    pub(crate) const OR_RETURN: Self = Self(1 << 4);

    pub(crate) const NONE: Self = Self(0);
    const ALL: Self = Self::FOR_INCARNATION.or(Self::OR_RETURN);

    /// Encodes the envelope's delivery options. Bit 3 means "only for one process of the peer"
    /// (`for_incarnation`). Bit 4 means "return to the sender instead of waiting" (`or_return`).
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

    /// Returns whether the envelope has neither option. Any process of the peer may receive such an
    /// ordinary envelope, and its loss is an error.
    pub(crate) const fn is_ordinary(self) -> bool {
        !self.is_for_one_process()
    }

    /// Returns whether the envelope was sent with `for_incarnation` or `or_return`. Such an
    /// envelope is meant for only one process of the peer, so it is not resent after a restart.
    pub(crate) const fn is_for_one_process(self) -> bool {
        self.has_any_of(Self::FOR_INCARNATION.or(Self::OR_RETURN))
    }
}
