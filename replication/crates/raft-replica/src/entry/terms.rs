//! Remembers the ids of committed entries after the entries themselves are dropped from memory.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::id::{Index, LogId};

/// How many terms are remembered. A follower that missed more gets a snapshot.
pub(crate) const MAX_TERMS: usize = 1_024;

/// The term of each index in a range of the committed log.
///
/// An id identifies exactly one entry (Log Matching), so an entry from any source is committed if
/// its id is in this range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// Each term with its first index in the range, the oldest first.
    starts: VecDeque<LogId>,
    /// The end of the range.
    last: Index,
}

impl Terms {
    /// Returns a range with only the last index of an entry. The end of an empty log gives an empty
    /// range.
    pub(crate) fn only(id: LogId) -> Self {
        let mut terms = Self { starts: VecDeque::new(), last: id.index };
        if id.index > Index::ZERO {
            terms.starts.push_back(id);
        }
        terms
    }

    /// Returns the first index of the range, or its end if it is empty.
    pub(crate) fn first(&self) -> Index {
        self.starts.front().map_or(self.last, |start| start.index)
    }

    pub(crate) fn last(&self) -> Index {
        self.last
    }

    /// Extends the range up to the next entry.
    pub(crate) fn push(&mut self, id: LogId) {
        if self.starts.back().is_none_or(|start| start.term != id.term) {
            // A decoded range may contain any numbers.
            let first = self.last.checked_add(1).unwrap_or(id.index);
            self.starts.push_back(LogId { term: id.term, index: first });
        }
        while self.starts.len() > MAX_TERMS {
            self.starts.pop_front();
        }
        self.last = id.index;
    }

    /// Returns the id of the entry that ends at an index, if the range includes that index.
    pub(crate) fn id(&self, index: Index) -> Option<LogId> {
        if index > self.last {
            return None;
        }
        let start = self.starts.iter().rfind(|start| start.index <= index)?;
        Some(LogId { term: start.term, index })
    }

    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.id(id.index) == Some(id)
    }

    /// Returns where to look for agreement with another log that contains the entry `other`.
    ///
    /// That is `other` itself, or else the end of the last term that is not later. Both are ends of
    /// entries. Other indexes could lie within an entry.
    pub(crate) fn find_conflict(&self, other: LogId) -> Option<LogId> {
        if self.contains(other) {
            return Some(other);
        }
        let position = self.starts.iter().rposition(|start| start.term <= other.term)?;
        let start = self.starts[position];
        if other.term == start.term && other.index < start.index {
            return None;
        }
        let end = match self.starts.get(position + 1) {
            Some(next) => next.index.saturating_sub(1),
            None => self.last,
        };
        Some(LogId { term: start.term, index: end })
    }

    /// Shortens the range, so that it begins at an index.
    pub(crate) fn forget_before(&mut self, index: Index) {
        let Some(first) = self.id(index) else { return };
        self.starts.retain(|start| start.index > index);
        self.starts.push_front(first);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Term;

    fn at(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: Index(index) }
    }

    /// Term 1 covers the indexes 1 to 4, term 3 covers 5 to 8, and term 4 only index 9.
    fn terms() -> Terms {
        let mut terms = Terms::default();
        for id in [at(1, 1), at(1, 4), at(3, 6), at(3, 8), at(4, 9)] {
            terms.push(id);
        }
        terms
    }

    #[test]
    fn an_overwritten_entry_is_not_contained() {
        assert!(terms().contains(at(1, 4)));
        assert!(terms().contains(at(3, 5)));
        assert!(!terms().contains(at(1, 5)));
        assert!(!terms().contains(at(2, 6)));
        assert!(!terms().contains(at(4, 10)));
        assert!(!terms().contains(LogId::default()));
    }

    #[test]
    fn the_search_for_agreement_visits_only_ends_of_entries() {
        assert_eq!(terms().find_conflict(at(3, 6)), Some(at(3, 6)));
        assert_eq!(terms().find_conflict(at(1, 7)), Some(at(1, 4)));
        assert_eq!(terms().find_conflict(at(2, 3)), Some(at(1, 4)));
        assert_eq!(terms().find_conflict(at(5, 7)), Some(at(4, 9)));
        assert_eq!(terms().find_conflict(LogId::default()), None);
    }

    #[test]
    fn forgotten_indexes_are_not_found() {
        let mut terms = terms();
        terms.forget_before(Index(7));
        assert_eq!(terms.id(Index(6)), None);
        assert_eq!(terms.find_conflict(at(3, 6)), None);
        assert_eq!(terms.id(Index(7)), Some(at(3, 7)));
        terms.forget_before(Index(2));
        assert_eq!(terms.id(Index(6)), None, "the range never grows again");
    }

    #[test]
    fn only_the_latest_terms_are_remembered() {
        let mut terms = Terms::default();
        for number in 1..=MAX_TERMS as u64 + 1 {
            terms.push(at(number, number));
        }
        assert!(!terms.contains(at(1, 1)));
        assert!(terms.contains(at(2, 2)));
    }
}
