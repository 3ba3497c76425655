//! Detects state machines that respond differently to the same commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::packet::PeerIdentity;
use super::timer::Timer;
use crate::event::Event;
use crate::id::MemberId;
use crate::machine::{Checksum, Checksums};
use crate::membership::Membership;

/// How often a server sends its latest checksums. Each window of the log lasts longer.
const INTERVAL: Duration = Duration::from_secs(5);

/// How many checksums a server keeps, for others that are behind.
const KEPT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Divergence {
    /// The checksums of this server, by the first entry of their range.
    own: BTreeMap<u64, Checksum>,
    timer: Timer,
    /// The members that have responded differently than this one.
    diverged: BTreeSet<MemberId>,
}

impl Divergence {
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.timer.tick(elapsed);
    }

    pub(super) fn handle_applied(&mut self, Checksums { complete, current }: Checksums) {
        self.own.extend([complete, current].map(|checksum| (checksum.first, checksum)));
        while self.own.len() > KEPT {
            self.own.pop_first();
        }
    }

    /// Compares the checksums of a peer. Reports its first divergence.
    pub(super) fn handle_checksums(
        &mut self,
        from: PeerIdentity,
        checksums: &[Checksum],
    ) -> Option<Event> {
        let differs = |other: &&Checksum| {
            let own = self.own.get(&other.first);
            own.is_some_and(|own| own.last == other.last && own.value != other.value)
        };
        let &Checksum { first, last, .. } = checksums.iter().find(differs)?;
        let is_new = self.diverged.insert(from.member);
        is_new.then_some(Event::Divergence { server: from.pid, entries: first..=last })
    }

    /// Returns the checksums for the other members, if they are due.
    pub(super) fn poll_checksums(&mut self) -> Option<Vec<Checksum>> {
        let is_due = self.timer.fire(INTERVAL) && !self.own.is_empty();
        is_due.then(|| self.own.values().rev().take(2).copied().collect())
    }

    /// Returns the members that have diverged. That is `me`, if it differs from a quorum.
    pub(super) fn diverged(&self, me: MemberId, membership: &Membership) -> Vec<MemberId> {
        if membership.has_quorum(|id| self.diverged.contains(&id)) {
            vec![me]
        } else {
            self.diverged.iter().copied().collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_cluster::Pid;

    use super::*;
    use crate::entry::Timestamp;

    /// Applies the entries from `first` to `last`, one per second. The response to entry 5 is `fifth`.
    fn applied(first: u64, last: u64, fifth: &[u8]) -> Divergence {
        let (mut divergence, mut checksums) = (Divergence::default(), Checksums::after(first - 1));
        for index in first..=last {
            let [before, time] = [index - 1, index].map(|second| Timestamp(second * 1_000_000));
            checksums.add_entry(index, before, time);
            checksums.add_response(if index == 5 { fifth } else { b"response" });
            divergence.handle_applied(checksums);
        }
        divergence
    }

    fn differ(mut one: Divergence, mut other: Divergence) -> bool {
        let from = PeerIdentity { pid: Pid::new(1), member: MemberId(1) };
        other.handle_checksums(from, &one.poll_checksums().unwrap()).is_some()
    }

    #[test]
    fn a_divergence_is_found_although_one_server_is_ahead() {
        assert!(differ(applied(1, 13, b"one"), applied(1, 15, b"other")));
        assert!(differ(applied(1, 15, b"one"), applied(1, 13, b"other")));
    }

    #[test]
    fn only_equal_ranges_are_compared() {
        assert!(!differ(applied(1, 13, b"one"), applied(1, 15, b"one")));
        assert!(!differ(applied(1, 13, b"one"), applied(3, 13, b"one")));
    }
}
