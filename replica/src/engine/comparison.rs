//! Finds out whether the state machines of two servers have responded differently to the same commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_cluster::Pid;

use crate::checksum::{Checksum, Checksums};
use crate::engine::Engine;
use crate::engine::packet::Content;
use crate::rules::Rule;

/// How often a server sends its latest checksums to the others. Each window lasts longer.
const INTERVAL: Duration = Duration::from_secs(5);

/// How many checksums a server keeps, for others that are behind.
const KEPT: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct Comparison {
    /// The checksums of this server by the first entry of their range.
    own: BTreeMap<u64, Checksum>,
    next_message: Duration,
    /// The servers that have responded differently than this one.
    differing: BTreeSet<Pid>,
}

impl Comparison {
    pub(super) fn advance(&mut self, elapsed: Duration) {
        self.next_message = self.next_message.saturating_sub(elapsed);
    }

    /// Takes the latest checksums of this server.
    pub(super) fn update(&mut self, Checksums { complete, current }: Checksums) {
        self.own.extend([complete, current].map(|checksum| (checksum.first, checksum)));
        while self.own.len() > KEPT {
            self.own.pop_first();
        }
    }

    /// Returns the last complete checksum and the current one.
    fn latest(&self) -> Vec<Checksum> {
        self.own.values().rev().take(2).copied().collect()
    }

    /// Returns whether another server has responded differently to the same entries.
    fn differs(&self, other: &Checksum) -> bool {
        let own = self.own.get(&other.first).filter(|own| own.last == other.last);
        own.is_some_and(|own| own.value != other.value)
    }
}

impl Engine {
    /// Sends the latest checksums to the other members from time to time.
    pub(super) fn send_checksums(&mut self) {
        if !self.comparison.next_message.is_zero() {
            return;
        }
        self.comparison.next_message = INTERVAL;
        let latest = self.comparison.latest();
        let members = self.consensus.log().membership().members.keys().copied();
        for pid in members.filter(|pid| *pid != self.me.pid).collect::<Vec<_>>() {
            self.send(pid, Content::Checksums { latest: latest.clone() });
        }
    }

    /// Compares the checksums of another server with those of this one.
    pub(super) fn compare(&mut self, pid: Pid, latest: &[Checksum]) {
        let Some(difference) = latest.iter().find(|other| self.comparison.differs(other)) else {
            return;
        };
        if !Rule::CompareResponses.is_off() && self.comparison.differing.insert(pid) {
            self.output.differences.push((pid, difference.first..=difference.last));
        }
    }

    /// Returns the members whose state machine responds differently than the others. If this server differs
    /// from a majority, it is this one.
    pub(super) fn differing(&self) -> Vec<Pid> {
        let membership = self.consensus.log().membership();
        let differs = |pid: &Pid| self.comparison.differing.contains(pid);
        if membership.has_majority(|pid| differs(&pid)) {
            return vec![self.me.pid];
        }
        membership.members.keys().copied().filter(differs).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Timestamp;

    /// Applies the entries from `first` to `last`, one per second. The response to entry 5 is `fifth`.
    fn applied(first: u64, last: u64, fifth: &[u8]) -> Comparison {
        let (mut comparison, mut checksums) = (Comparison::default(), Checksums::after(first - 1));
        for index in first..=last {
            let [before, time] = [index - 1, index].map(|second| Timestamp(second * 1_000_000));
            checksums.add_entry(index, before, time);
            checksums.add_response(if index == 5 { fifth } else { b"response" });
            comparison.update(checksums);
        }
        comparison
    }

    fn differ(one: &Comparison, other: &Comparison) -> bool {
        one.latest().iter().any(|checksum| other.differs(checksum))
    }

    #[test]
    fn a_difference_is_found_although_one_server_is_ahead() {
        let (behind, ahead) = (applied(1, 13, b"one"), applied(1, 15, b"other"));
        assert!(differ(&behind, &ahead) && differ(&ahead, &behind));
        assert!(!differ(&behind, &applied(1, 15, b"one")));
    }

    #[test]
    fn only_equal_ranges_are_compared() {
        let (whole, part) = (applied(1, 13, b"one"), applied(3, 13, b"one"));
        assert!(!differ(&whole, &part) && !differ(&part, &whole));
    }
}
