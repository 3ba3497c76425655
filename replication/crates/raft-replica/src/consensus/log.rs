//! The log in memory: the entries after the last snapshot, and some before it.
//!
//! - Each entry begins where the one before it ends, and terms never decrease along the log, so a
//!   binary search can find an index or a term.
//! - The entries up to `start` are committed, because an entry leaves the front of the log only if a snapshot covers it
//!   (§5.1).
//! - `compacted` remembers the ids of the most recently compacted entries. The disk may still store these entries, so
//!   the leader can send them to a follower that is behind.
//! - The membership in force is the last one in the log, whether or not it is committed (§4.1). If a truncation removes
//!   that entry, the previous membership takes effect again.
//!
//! Unlike in the thesis, an entry can span several indexes, one for each of its commands. For example, an entry with
//! three commands that follows index 10 spans 11 to 13, and its id has index 13. This is safe because an entry is never
//! split, and Raft only requires that indexes increase along the log.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::entry::{LogEntry, Payload, Terms};
use crate::id::{Index, LogId, Term};
use crate::membership::Membership;
use crate::timestamp::Timestamp;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    /// The id of the entry just before the first one in `entries`.
    start: LogId,
    start_time: Timestamp,
    /// The ids of the compacted entries up to `start`. These entries are no longer in memory, but the disk may still
    /// have them, so the leader can use them to let a follower catch up without a snapshot.
    compacted: Terms,
    entries: VecDeque<LogEntry>,
    /// The sum of the sizes of the entries, in bytes.
    size: usize,
    /// The membership that is in force at `start`, followed by each membership in `entries`. This list is never empty.
    memberships: Vec<IndexedMembership>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct IndexedMembership {
    /// The membership is valid from this index on.
    index: Index,
    membership: Arc<Membership>,
}

impl Default for Log {
    fn default() -> Self {
        Self::after(LogId::default(), Timestamp::default(), Arc::default())
    }
}

impl Log {
    /// Returns a log without entries that continues after a snapshot.
    pub(crate) fn after(start: LogId, time: Timestamp, membership: Arc<Membership>) -> Self {
        let memberships = vec![IndexedMembership { index: start.index, membership }];
        Self {
            start,
            start_time: time,
            compacted: Terms::only(start),
            entries: VecDeque::new(),
            size: 0,
            memberships,
        }
    }

    /// Tells the log the ids of the compacted entries that precede it. The engine calls this at startup, with the ids
    /// that are stored in the snapshot. If this member becomes the leader, it needs these ids to send the compacted
    /// entries from its disk to a follower that is behind.
    ///
    /// The argument is ignored unless its last id is `start`, the entry just before the first one in memory.
    pub(crate) fn with_compacted(mut self, compacted: Terms) -> Self {
        if compacted.last() == self.start.index && compacted.contains(self.start) {
            self.compacted = compacted;
        }
        self
    }

    pub(crate) fn compacted(&self) -> &Terms {
        &self.compacted
    }

    /// Forgets the ids of the compacted entries up to `index`. Called when the entry after `index` turns out to be
    /// missing from the disk. Sending the entries before that gap would be pointless, because a follower would still
    /// need a snapshot to get past the gap.
    pub(super) fn forget_history_up_to(&mut self, index: Index) {
        self.compacted.forget_before(index.next());
    }

    pub(crate) fn start(&self) -> LogId {
        self.start
    }

    /// Returns about how many bytes the entries take.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    pub(crate) fn last(&self) -> LogId {
        self.entries.back().map_or(self.start, |entry| entry.id)
    }

    pub(crate) fn last_time(&self) -> Timestamp {
        self.entries.back().map_or(self.start_time, |entry| entry.time)
    }

    /// Returns the term of an entry, or `None` if it is not in memory.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.get(index).map(|entry| entry.id.term)
    }

    /// Returns the id of an entry, or `None` if it is not in memory.
    pub(super) fn id(&self, index: Index) -> Option<LogId> {
        self.term(index).map(|term| LogId { term, index })
    }

    /// Returns the id of the entry at `index`, if the entry is in memory or is listed in `compacted`. The leader uses
    /// this to continue a follower's log after `index`. If the id is no longer known, the follower needs a snapshot.
    pub(super) fn known_id(&self, index: Index) -> Option<LogId> {
        if index < self.start.index { self.compacted.id(index) } else { self.id(index) }
    }

    /// Returns whether the log contains the entry `id`, which the caller has typically received from a leader. Any id
    /// before `start` counts as a match without a comparison. That is safe because compacted entries are committed, and
    /// every leader has all committed entries (§3.6).
    pub(super) fn matches(&self, id: LogId) -> bool {
        id.index < self.start.index || self.id(id.index) == Some(id)
    }

    /// Returns the entry that ends at `index`. An entry spans one index per command, and this returns `None` for any
    /// index of an entry other than its last.
    pub(crate) fn get(&self, index: Index) -> Option<&LogEntry> {
        self.entries_from(index).next().filter(|entry| entry.id.index == index)
    }

    /// Returns the entries from an index on.
    pub(crate) fn entries_from(&self, index: Index) -> impl Iterator<Item = &LogEntry> {
        let first = self.entries.partition_point(|entry| entry.id.index < index);
        self.entries.range(first..)
    }

    /// Returns the last entry of this log that another member's log could share, up to that member's entry `other`.
    /// After a failed consistency check, the leader and the follower use this to find where their logs agree.
    ///
    /// Terms never decrease along a log, so the other log cannot have an entry with a greater index or a greater term
    /// before `other`. The result is therefore the last entry whose index and term are both at most those of `other`,
    /// or `None` if that entry is no longer in memory.
    pub(super) fn find_conflict(&self, other: LogId) -> Option<LogId> {
        let can_agree = |id: LogId| id.index <= other.index && id.term <= other.term;
        let count = self.entries.partition_point(|entry| can_agree(entry.id));
        match count.checked_sub(1) {
            Some(last) => self.entries.get(last).map(|entry| entry.id),
            None => can_agree(self.start).then_some(self.start),
        }
    }

    pub(crate) fn membership(&self) -> &Arc<Membership> {
        &self.last_membership().membership
    }

    /// Returns the index from which the current membership is valid.
    pub(crate) fn membership_index(&self) -> Index {
        self.last_membership().index
    }

    fn last_membership(&self) -> &IndexedMembership {
        &self.memberships[self.memberships.len() - 1]
    }

    /// Returns the membership that has the most members, among those that the log in memory covers. The limit for the
    /// size of the log is based on it.
    pub(crate) fn largest_membership(&self) -> &Arc<Membership> {
        let memberships = self.memberships.iter().map(|change| &change.membership);
        memberships.max_by_key(|membership| membership.members.len()).unwrap_or(self.membership())
    }

    /// Returns the membership that is valid at an index.
    pub(crate) fn membership_at(&self, index: Index) -> &Arc<Membership> {
        let position = self.memberships.iter().rposition(|change| change.index <= index);
        &self.memberships[position.unwrap_or(0)].membership
    }

    /// Returns whether the log in memory still reaches back into the entries of a backup. This can be true only in a
    /// cluster that was restored from a backup, until those entries are compacted.
    pub(crate) fn begins_before_origin(&self) -> bool {
        self.start.index < self.membership().origin.index
    }

    /// Adds an entry at the end.
    pub(crate) fn push(&mut self, entry: LogEntry) {
        assert_eq!(entry.previous_index(), self.last().index, "an entry must follow the last one");
        if let Payload::Membership(membership) = &entry.payload {
            let membership = Arc::clone(membership);
            self.memberships.push(IndexedMembership { index: entry.id.index, membership });
        }
        self.size += entry.size();
        self.entries.push_back(entry);
    }

    /// Removes the entries from an index on.
    pub(super) fn truncate(&mut self, from: Index) {
        let kept = self.entries.partition_point(|entry| entry.id.index < from);
        for entry in self.entries.drain(kept..) {
            self.size -= entry.size();
        }
        let kept = self.memberships.partition_point(|change| change.index < from);
        self.memberships.truncate(kept.max(1));
    }

    /// Drops the oldest entries until the log is no larger than `keep_bytes`, but never drops an entry after the index
    /// `to`.
    pub(super) fn compact(&mut self, to: Index, keep_bytes: usize) {
        while let Some(first) = self.entries.front() {
            if first.id.index > to || self.size <= keep_bytes {
                break;
            }
            self.start = first.id;
            self.start_time = first.time;
            first.add_to(&mut self.compacted);
            self.size -= first.size();
            self.entries.pop_front();
        }
        // Drop the memberships of the compacted entries, except the last of them, which is still in force at `start`.
        let compacted = self.memberships.partition_point(|change| change.index <= self.start.index);
        self.memberships.drain(..compacted.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a log with entries of these terms.
    fn log(terms: &[u64]) -> Log {
        let mut log = Log::default();
        for (index, &term) in (1..).zip(terms) {
            let id = LogId { term: Term(term), index: Index(index) };
            log.push(LogEntry { id, time: Timestamp(index), payload: Payload::Noop });
        }
        log
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    #[test]
    fn find_conflict_skips_entries_of_later_terms() {
        let log = log(&[1, 1, 2, 2, 4, 4]);
        assert_eq!(log.find_conflict(id(3, 5)), Some(id(2, 4)));
        assert_eq!(log.find_conflict(id(4, 5)), Some(id(4, 5)));
        assert_eq!(log.find_conflict(id(1, 9)), Some(id(1, 2)));
        assert_eq!(log.find_conflict(id(0, 9)), Some(id(0, 0)));
    }

    #[test]
    fn a_compacted_log_still_knows_the_id_before_its_first_entry() {
        let mut log = log(&[1, 1, 2, 2]);
        log.compact(Index(3), 0);
        assert_eq!(log.start(), id(2, 3));
        assert_eq!(log.last(), id(2, 4));
        assert_eq!(log.last_time(), Timestamp(4));
        assert_eq!(
            [2, 3, 4, 5].map(|index| log.term(Index(index))),
            [None, Some(Term(2)), Some(Term(2)), None]
        );
        assert_eq!(log.find_conflict(id(1, 9)), None, "before the first entry in memory");
        log.compact(Index(4), 0);
        assert_eq!(log.last(), id(2, 4));
        assert_eq!(log.last_time(), Timestamp(4));
    }

    #[test]
    fn sizes_follow_truncation_and_compaction() {
        let mut log = log(&[1; 6]);
        let entry = log.get(Index(1)).unwrap().size();
        log.truncate(Index(6));
        log.compact(Index(4), 3 * entry);
        assert_eq!(log.start().index, Index(2));
        assert_eq!(log.size(), 3 * entry);
    }

    #[test]
    fn truncation_brings_back_the_membership_before() {
        let mut log = log(&[1, 1]);
        let members = |cluster| Arc::new(Membership { cluster, ..Membership::default() });
        for (index, cluster) in [(3, 30), (4, 40)] {
            let payload = Payload::Membership(members(crate::id::ClusterId(cluster)));
            log.push(LogEntry { id: id(1, index), time: Timestamp(0), payload });
        }
        assert_eq!(log.membership().cluster.0, 40);
        assert_eq!(log.membership_index(), Index(4));
        assert_eq!(log.membership_at(Index(3)).cluster.0, 30);
        log.truncate(Index(4));
        assert_eq!(log.membership().cluster.0, 30);
        assert_eq!(log.membership_index(), Index(3));
        log.compact(Index(3), 0);
        assert_eq!(log.membership().cluster.0, 30);
        assert_eq!(log.last(), id(1, 3));
    }
}
