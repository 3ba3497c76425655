//! Checks the stream of messages from one peer.
//!
//! No message may be repeated or reordered, and every acknowledged one must arrive. Others may be
//! missing only if the server reports them as missed, or if one server removed the other.

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// A period in which one process lists a peer without interruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    /// Numbers the processes of all servers in the order of their starts, from 1.
    pub generation: u32,
    /// How often the process removed the peer from its configuration.
    pub removals: u32,
}

/// The sender's view of a stream when a message enters the outbox.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Stamp {
    pub epoch: Epoch,
    /// Numbers the messages of a process to this receiver, from 0.
    pub sequence: u64,
    /// A lower bound for the number of acknowledged messages.
    pub acknowledged: u64,
    /// The epoch of the last message from the receiver.
    pub heard: Epoch,
}

#[derive(Debug, Default)]
pub struct Audit {
    previous: Stamp,
    next_sequence: u64,
    /// How many messages this process and its predecessors received.
    arrived: u64,
    /// How many missing messages the server must have reported.
    missing: u64,
}

impl Audit {
    /// Returns the epoch of the last message.
    pub fn epoch(&self) -> Epoch {
        self.previous.epoch
    }

    /// Checks the next message. `missed` returns how many messages the server reported as missed.
    pub fn check(&mut self, stamp: Stamp, own: Epoch, missed: impl Fn() -> u64) -> Result<()> {
        if stamp.epoch.generation > self.epoch().generation {
            self.begin_stream(stamp, own);
        }
        ensure!(stamp.epoch.generation == self.epoch().generation, "the sender has a successor");
        ensure!(stamp.sequence >= self.next_sequence, "the message is repeated or reordered");
        ensure!(stamp.acknowledged <= self.arrived, "acknowledged messages did not arrive");

        let was_removed = stamp.epoch != self.epoch();
        // A removal by this server can drop messages until the peer hears this server again.
        let has_removed = own.removals > 0 && self.previous.heard != own;
        if stamp.sequence > self.next_sequence && !was_removed && !has_removed {
            self.missing += stamp.sequence - self.next_sequence;
            ensure!(self.missing <= missed(), "only {} messages are reported as missed", missed());
        }
        if was_removed {
            // The removal returned all unacknowledged messages, even those that had arrived.
            self.arrived = stamp.acknowledged;
        }
        self.arrived += 1;
        self.next_sequence = stamp.sequence + 1;
        self.previous = stamp;
        Ok(())
    }

    fn begin_stream(&mut self, first: Stamp, own: Epoch) {
        // If the sender is older, a predecessor of this process may have received a part.
        let (epoch, sequence) = if first.epoch.generation < own.generation {
            (first.epoch, first.sequence)
        } else {
            (Epoch { removals: 0, ..first.epoch }, 0)
        };
        self.previous = Stamp { epoch, ..Stamp::default() };
        self.next_sequence = sequence;
        self.arrived = sequence;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Epoch = Epoch { generation: 2, removals: 0 };

    fn stamp(generation: u32, sequence: u64) -> Stamp {
        Stamp { epoch: Epoch { generation, removals: 0 }, sequence, ..Stamp::default() }
    }

    fn accepts(stamps: &[Stamp], missed: u64) -> bool {
        let mut audit = Audit::default();
        stamps.iter().all(|stamp| audit.check(*stamp, OWN, || missed).is_ok())
    }

    #[test]
    fn repeated_and_outdated_messages_are_found() {
        assert!(accepts(&[stamp(1, 7), stamp(3, 0), stamp(3, 1)], 0));
        assert!(!accepts(&[stamp(3, 0), stamp(3, 0)], 0));
        assert!(!accepts(&[stamp(3, 0), stamp(1, 1)], 0));
    }

    #[test]
    fn each_missing_message_must_be_reported() {
        let stamps = [stamp(3, 1), stamp(3, 3)];
        assert_eq!([1, 2].map(|missed| accepts(&stamps, missed)), [false, true]);
    }

    #[test]
    fn a_removal_excuses_only_unacknowledged_messages() {
        let epoch = Epoch { generation: 3, removals: 1 };
        let stamps = |acknowledged| [stamp(3, 0), Stamp { epoch, acknowledged, ..stamp(3, 9) }];
        assert_eq!([1, 2].map(|count| accepts(&stamps(count), 0)), [true, false]);
    }
}
