//! The identity of a call, and its place in the order of calls.

/// Identifies the calls that share one channel of results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SetId(pub(super) u64);

impl SetId {
    /// For the calls of `ask`. An `Option` would make each comparison of two calls slower.
    pub(super) const NONE: Self = Self(0);
}

/// Identifies a call. The calls of a set are neighbours in this order, oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    pub(super) set: SetId,
    pub(super) serial: u64,
}

/// The order in which waiting calls send their questions: oldest first, but those of `ask` before
/// those of sets, because only sets have a limit on their questions in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    pub(super) has_set: bool,
    serial: u64,
    set: SetId,
}

impl Priority {
    pub(super) const FIRST: Self = Self { has_set: false, serial: 0, set: SetId::NONE };

    pub(super) fn of(CallId { set, serial }: CallId) -> Self {
        Self { has_set: set != SetId::NONE, serial, set }
    }

    pub(super) fn call(self) -> CallId {
        CallId { set: self.set, serial: self.serial }
    }
}
