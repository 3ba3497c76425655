//! A value for each stream of a link.

use std::ops::{Index, IndexMut};

use crate::link::frame::{STREAMS, StreamId};

/// Holds a value for each stream, and lets loops skip the streams that were never used.
///
/// Most links use only the first stream, which carries the mailbox's outbox. With many peers, a
/// link's state is evicted from the CPU cache between two messages, so even looking at the unused
/// streams is expensive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PerStream<T> {
    values: [T; STREAMS],
    /// How many of the first `values` are in use. The remaining values were never borrowed mutably,
    /// so they are still the default.
    used: usize,
}

impl<T> PerStream<T> {
    /// Iterates over the values, but skips those at the end that were never borrowed mutably, and
    /// so are still the default. The first stream's value is always included.
    pub(super) fn used(&self) -> impl Iterator<Item = &T> {
        self.values[..self.used].iter()
    }

    pub(super) fn used_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.values[..self.used].iter_mut()
    }

    pub(super) fn into_used(self) -> impl Iterator<Item = T> {
        self.values.into_iter().take(self.used)
    }

    /// Returns the same streams as [`used`](Self::used), in round-robin order from `first` on.
    pub(super) fn onwards(&self, first: StreamId) -> impl Iterator<Item = StreamId> + use<T> {
        let used = self.used;
        first.onwards().filter(move |stream| usize::from(stream.to_wire()) < used)
    }
}

impl<T: Default> Default for PerStream<T> {
    fn default() -> Self {
        Self { values: Default::default(), used: 1 }
    }
}

impl<T> Index<StreamId> for PerStream<T> {
    type Output = T;

    fn index(&self, stream: StreamId) -> &T {
        &self.values[stream]
    }
}

impl<T> IndexMut<StreamId> for PerStream<T> {
    fn index_mut(&mut self, stream: StreamId) -> &mut T {
        self.used = self.used.max(usize::from(stream.to_wire()) + 1);
        &mut self.values[stream]
    }
}
