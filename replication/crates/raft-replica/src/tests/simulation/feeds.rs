//! A reader that follows the feed at any server, also across a restore. It gets each event once and
//! in order, or `CursorGone`.

use super::*;
use crate::machine::{CursorGone, EventId};
use crate::tests::journal::{self, FEED_LENGTH, Page};

#[derive(Clone, Default)]
pub(super) struct FeedReader {
    cursor: EventId,
    /// The commands of all events up to the cursor.
    seen: Vec<u64>,
    /// Retries may have applied the same commands again since a restore, but their events get new
    /// ids.
    may_be_undone: bool,
}

/// Lets the reader continue at a random server.
pub(super) fn read(site: &Site, random: &mut Rng) {
    let Checks { history, feed_reader, .. } = &mut *site.checks.borrow_mut();
    let cluster = &site.cluster;
    let Some(server) = random.choice(cluster.running().collect::<Vec<_>>()) else { return };
    let page = journal::read_feed(cluster, server, feed_reader.cursor);
    let mut ids = journal::read(cluster, server, |content| content.ids.clone());
    ids.retain(|id| history.is_repeatable(*id as usize));
    feed_reader.check(&page, &ids);
    *feed_reader = FeedReader { cursor: page.last, seen: ids, may_be_undone: false };
}

impl FeedReader {
    pub(super) fn after_restore(&self) -> Self {
        Self { may_be_undone: true, ..self.clone() }
    }

    /// Checks a page of a server whose feed published an event for each of these commands.
    fn check(&self, page: &Page, commands: &[u64]) {
        let unread = commands.strip_prefix(&self.seen[..]);
        match &page.events {
            Ok(events) => {
                let events: Vec<u64> = events.iter().map(|(_, command)| *command).collect();
                assert_eq!(Some(&events[..]), unread, "the reader of the feed misses a change");
            }
            Err(CursorGone) => {
                let is_in_reach = unread.is_some_and(|unread| unread.len() <= FEED_LENGTH);
                assert!(!is_in_reach || self.may_be_undone, "a valid cursor is gone");
            }
        }
    }
}
