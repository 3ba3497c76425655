//! The identity of a call, and its place in the order of calls.

/// Identifies a *set*: the calls of one `Caller` and its clones, which share a channel of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallSetId(pub(super) u64);

impl CallSetId {
    /// The id for the calls of `ask`, which belong to no set. An `Option<CallSetId>` would make
    /// each comparison of two calls slower.
    pub(super) const NONE: Self = Self(0);
}

/// Identifies a call. Ids sort by set and then by age, so the calls of one set form a contiguous
/// range, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    pub(super) set: CallSetId,
    pub(super) serial: u64,
}

/// The position of a waiting call in the order in which questions are sent. The calls of `ask` go
/// before the calls of sets, and within each group the oldest goes first. Only sets have a limit on
/// their questions in flight, and that limit must not hold up an `ask`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CallPriority {
    pub(super) has_set: bool,
    serial: u64,
    set: CallSetId,
}

impl CallPriority {
    pub(super) const FIRST: Self = Self { has_set: false, serial: 0, set: CallSetId::NONE };

    pub(super) fn of(CallId { set, serial }: CallId) -> Self {
        Self { has_set: set != CallSetId::NONE, serial, set }
    }

    pub(super) fn call(self) -> CallId {
        CallId { set: self.set, serial: self.serial }
    }
}
