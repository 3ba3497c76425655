//! A sequence of events that is part of the replicated state, and that readers follow with a
//! cursor.

mod id;
#[cfg(feature = "schemars")]
mod schema;

use std::ops::Bound::{Excluded, Unbounded};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

pub use self::id::{EventId, InvalidEventId};
use super::Entry;

/// A sequence of events that you keep in a field of your state. It can serve as a feed of changes,
/// an audit trail, or an outbox.
///
/// Because it is ordinary state, all servers see the same events, and snapshots and backups include
/// them. A clone takes constant time.
///
/// ```
/// use raft_replica::{Entry, CursorGone, EventId, Feed};
///
/// let mut changes = Feed::default();
///
/// // In `apply` or `on_deadline`:
/// # let entry = &Entry::default();
/// let booked = changes.push(entry, "booked");
/// let paid = changes.push(entry, "paid");
/// let shipped = changes.push(entry, "shipped");
/// changes.keep_last(2);
///
/// // In a read or a query. The reader's cursor is the id of the last event that it has handled.
/// assert_eq!(changes.after(booked, 500), Ok(vec![(paid, "paid"), (shipped, "shipped")]));
/// assert_eq!(changes.after(shipped, 500), Ok(vec![]));
/// assert_eq!(changes.after(EventId::START, 500), Err(CursorGone)); // this reader would miss "booked"
/// ```
///
/// A feed never drops events automatically. For a feed of changes, call
/// [`keep_last`](Self::keep_last) to keep a fixed number of events. For an outbox, drop the events
/// once they are acknowledged: a worker delivers the [oldest events](Self::iter), and then proposes
/// a command that calls [`drop_through`](Self::drop_through). The worker may deliver an event
/// twice, so give the receiver an idempotency key that consists of the feed's name and the event's
/// id. The name is needed because an id is unique only within its feed.
///
/// # Cursors
///
/// **A cursor must be the id of an event in the feed, or of the most recently dropped event.** Any
/// other cursor gets [`CursorGone`]. A reader therefore either gets each event once and in order,
/// or gets this error. The error has two causes:
///
/// - The reader was too slow, and the feed dropped an unread event.
/// - The cluster was [restored](crate::backup::restore) from a backup that lacks an event that the
///   reader had seen. If ids were plain sequence numbers, the reader would not notice, because the
///   new cluster would give the same numbers to other events.
///
/// A new reader begins at [`EventId::START`], or fetches a starting cursor once and continues from
/// there. Do not let a reader start from the current [`floor`](Self::floor) again in each read. The
/// floor moves whenever events are dropped, so the reader would skip the dropped events without
/// noticing.
///
/// After `CursorGone`, fetch the whole state together with [`last`](Self::last) in one read, and
/// continue from there. Do not follow a feed with [`read_local`](crate::Replica::read_local): a
/// server that lags behind may not have the cursor's event yet, and would wrongly report
/// `CursorGone`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Feed<T: Clone> {
    floor: EventId,
    events: OrdMap<EventId, T>,
}

/// The error returned when a [`Feed`] cannot continue at a cursor. Either the feed has dropped
/// events that come after the cursor, or a restore has undone the event that the cursor names.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the feed cannot continue at this cursor; read the whole state again")]
pub struct CursorGone;

impl<T: Clone> Feed<T> {
    /// Appends an event, and returns its id. Pass the entry that `apply` or `on_deadline` received.
    pub fn push(&mut self, entry: &Entry, event: T) -> EventId {
        let id = self.last().next(entry);
        self.events.insert(id, event);
        id
    }

    /// Drops the oldest events until at most `count` remain.
    pub fn keep_last(&mut self, count: usize) {
        while self.events.len() > count {
            self.drop_oldest();
        }
    }

    /// Drops an event and all earlier ones. An unknown id changes nothing, so a late
    /// acknowledgement is harmless.
    pub fn drop_through(&mut self, id: EventId) {
        while self.events.contains_key(&id) {
            self.drop_oldest();
        }
    }

    /// Returns up to `limit` events that follow a cursor, oldest first. The id of the last one is
    /// the next cursor.
    ///
    /// # Errors
    ///
    /// Returns [`CursorGone`] unless the [cursor](Self#cursors) is the [`floor`](Self::floor) or an
    /// event of the feed.
    pub fn after(&self, cursor: EventId, limit: usize) -> Result<Vec<(EventId, T)>, CursorGone> {
        if cursor != self.floor && !self.events.contains_key(&cursor) {
            return Err(CursorGone);
        }
        let later = self.events.range((Excluded(cursor), Unbounded));
        Ok(later.take(limit).map(|(id, event)| (*id, event.clone())).collect())
    }

    /// Returns the cursor from which a reader gets all events that are still in the feed. This is
    /// the id of the most recently dropped event, or [`EventId::START`] if no event was dropped
    /// yet.
    pub fn floor(&self) -> EventId {
        self.floor
    }

    /// Returns the cursor from which a reader gets only future events.
    pub fn last(&self) -> EventId {
        self.events.get_max().map_or(self.floor, |(id, _)| *id)
    }

    /// Returns the events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (EventId, &T)> {
        self.events.iter().map(|(id, event)| (*id, event))
    }

    /// Returns the number of events in the feed.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns whether the feed contains no events.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    fn drop_oldest(&mut self) {
        if let Some(&(id, _)) = self.events.get_min() {
            self.events.remove(&id);
            self.floor = id;
        }
    }
}

impl<T: Clone> Default for Feed<T> {
    fn default() -> Self {
        Self { floor: EventId::START, events: OrdMap::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a feed of the letters from `a` to `d`, and their ids.
    fn letters() -> (Feed<char>, [EventId; 4]) {
        let mut feed = Feed::default();
        let ids = ['a', 'b', 'c', 'd'].map(|letter| feed.push(&Entry::default(), letter));
        (feed, ids)
    }

    #[test]
    fn only_the_last_dropped_id_remains_a_cursor() {
        let (mut feed, [a, b, c, d]) = letters();
        assert_eq!(feed.after(EventId::START, 2), Ok(vec![(a, 'a'), (b, 'b')]));
        feed.keep_last(2);
        assert_eq!(feed.after(EventId::START, 9), Err(CursorGone));
        assert_eq!(feed.after(a, 9), Err(CursorGone));
        assert_eq!(feed.after(b, 9), Ok(vec![(c, 'c'), (d, 'd')]));
    }

    #[test]
    fn an_emptied_outbox_keeps_its_place_and_ignores_a_late_acknowledgement() {
        let (mut feed, [_, b, _, d]) = letters();
        feed.drop_through(d);
        assert!(feed.is_empty());
        assert_eq!(feed.last(), d);
        let e = feed.push(&Entry::default(), 'e');
        feed.drop_through(b);
        assert_eq!(feed.after(d, 9), Ok(vec![(e, 'e')]));
    }

    #[test]
    fn an_id_of_another_cluster_at_the_same_index_is_unknown() {
        let mut feed = Feed::default();
        let mut other = feed.clone();
        feed.push(&Entry { index: 7, tag: 1, ..Entry::default() }, ());
        let foreign = other.push(&Entry { index: 7, tag: 2, ..Entry::default() }, ());
        assert_eq!(feed.after(foreign, 9), Err(CursorGone));
        feed.drop_through(foreign);
        assert_eq!(feed.len(), 1);
    }

    #[test]
    fn neither_an_id_nor_the_debug_output_of_an_entry_depends_on_the_seed() {
        let one = Entry { seed: 1, ..Entry::default() };
        let other = Entry { seed: 2, ..Entry::default() };
        assert_eq!(Feed::default().push(&one, ()), Feed::default().push(&other, ()));
        assert_eq!(format!("{one:?}"), format!("{other:?}"));
    }

    #[test]
    fn a_clone_copies_no_event() {
        let (feed, _) = letters();
        assert!(feed.clone().events.ptr_eq(&feed.events));
    }

    #[test]
    fn a_feed_survives_json() {
        let (feed, _) = letters();
        let json = serde_json::to_string(&feed).unwrap();
        assert_eq!(serde_json::from_str::<Feed<char>>(&json).unwrap(), feed);
    }
}
