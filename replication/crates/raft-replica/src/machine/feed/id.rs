//! The ids of events.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::machine::Entry;

/// Identifies an event of a [`Feed`](super::Feed), and serves as a reader's cursor.
///
/// An id consists of the [index](Entry::index) of its entry, the number of the event within that
/// entry, and the entry's [tag](Entry::tag). The tag differs between clusters, so a cluster that is
/// restored from a backup never gives an old id to a different event. Ids are unique only within
/// one feed.
///
/// Later events have greater ids. In every serde format, an id is encoded as a string of 42
/// characters, and these strings sort in the same order as the ids. The three parts are
/// hexadecimal. For example, the following id has the index `5d`, so its event belongs to the entry
/// that `raftctl log` lists as 93:
///
/// ```
/// use raft_replica::EventId;
///
/// let id: EventId = "000000000000005d-00000000-9e3779b97f4a7c15".parse()?;
/// assert!(id > EventId::START);
/// # Ok::<(), raft_replica::InvalidEventId>(())
/// ```
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct EventId {
    pub(crate) index: u64,
    pub(crate) number: u32,
    pub(crate) tag: u64,
}

/// The error returned when a string is not a valid [`EventId`].
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("an event id has 16, 8 and 16 lowercase hexadecimal digits, separated by hyphens")]
#[non_exhaustive]
pub struct InvalidEventId;

impl EventId {
    /// The cursor before the first event of every feed. It is the default.
    pub const START: Self = Self { index: 0, number: 0, tag: 0 };

    /// Returns the id for a new event that is pushed while `entry` is applied. `self` is the id of
    /// the previous event in the feed.
    ///
    /// The new id is always greater than `self`, even if `entry.index` is lower than `self.index`.
    /// That can happen in a unit test, or in a feed that was copied to another cluster.
    pub(crate) fn next(self, entry: &Entry) -> Self {
        let tag = entry.tag;
        if entry.index > self.index {
            return Self { index: entry.index, number: 0, tag };
        }
        match self.number.checked_add(1) {
            Some(number) => Self { index: self.index, number, tag },
            None => Self { index: self.index + 1, number: 0, tag },
        }
    }

    fn parse_parts(text: &str) -> Option<Self> {
        let (index, rest) = text.split_once('-')?;
        let (number, tag) = rest.split_once('-')?;
        Some(Self {
            index: u64::from_str_radix(index, 16).ok()?,
            number: u32::from_str_radix(number, 16).ok()?,
            tag: u64::from_str_radix(tag, 16).ok()?,
        })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:08x}-{:016x}", self.index, self.number, self.tag)
    }
}

impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for EventId {
    type Err = InvalidEventId;

    fn from_str(text: &str) -> Result<Self, InvalidEventId> {
        // Accept only the canonical spelling of an id, because clients compare ids as strings.
        match Self::parse_parts(text) {
            Some(id) if id.to_string() == text => Ok(id),
            _ => Err(InvalidEventId),
        }
    }
}

impl TryFrom<String> for EventId {
    type Error = InvalidEventId;

    fn try_from(text: String) -> Result<Self, InvalidEventId> {
        text.parse()
    }
}

impl From<EventId> for String {
    fn from(id: EventId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_their_texts_grow_whatever_the_entries_are() {
        let mut id = EventId { index: 9, number: u32::MAX, tag: 7 };
        for (index, tag) in [(9, 5), (16, u64::MAX), (16, 0), (3, 1), (1 << 62, 0)] {
            let next = id.next(&Entry { index, tag, ..Entry::default() });
            assert!(next > id && next.to_string() > id.to_string(), "{next} follows {id}");
            id = next;
        }
    }

    #[test]
    fn an_id_is_a_string_with_one_spelling() {
        let text = "000000000000005d-00000002-00000000000000ff";
        let id = EventId { index: 0x5d, number: 2, tag: 0xff };
        assert_eq!(serde_json::to_value(id).unwrap(), text);
        assert_eq!(rmp_serde::to_vec_named(&id).unwrap(), rmp_serde::to_vec_named(text).unwrap());
        assert_eq!(text.parse(), Ok(id));
        for other in ["", "5d-2-ff", &text.to_uppercase(), &text.replacen('0', "+", 1)] {
            assert_eq!(other.parse::<EventId>(), Err(InvalidEventId), "{other}");
        }
    }
}
