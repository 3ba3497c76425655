//! Tracks the unacknowledged `AppendEntries` messages to one follower. The leader uses their total size to limit how
//! much it sends without waiting for an acknowledgement (§10.2.2).

use std::collections::VecDeque;

use crate::id::Index;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Inflights {
    /// The messages in the order of their entries.
    messages: VecDeque<Inflight>,
    /// The total size of `messages`, in bytes.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Inflight {
    /// The index of the message's last entry.
    last: Index,
    bytes: usize,
}

impl Inflights {
    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, last: Index, bytes: usize) {
        self.messages.push_back(Inflight { last, bytes });
        self.bytes += bytes;
    }

    /// Removes the messages whose last entry is at or before `index`. Called when the follower has acknowledged the
    /// entries up to `index`.
    pub(super) fn remove_up_to(&mut self, index: Index) {
        let count = self.count_up_to(index);
        for message in self.messages.drain(..count) {
            self.bytes -= message.bytes;
        }
    }

    /// Removes the messages whose last entry is after `index`. Called when the leader considers those messages lost.
    pub(super) fn remove_after(&mut self, index: Index) {
        let count = self.count_up_to(index);
        for message in self.messages.drain(count..) {
            self.bytes -= message.bytes;
        }
    }

    fn count_up_to(&self, index: Index) -> usize {
        self.messages.partition_point(|message| message.last <= index)
    }
}
