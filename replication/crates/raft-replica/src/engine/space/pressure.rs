//! Compares the size of the log with its limits, and decides which kinds of entries the log still
//! accepts at each size:
//!
//! ```text
//! 0 ─────────── limit ─────────── limit + reserve ─────────── limit + 1.5 reserves
//!   all commands     commands, but only in a shortage    the library's own entries
//! ```

use crate::consensus::Log;
use crate::engine::packet::FreeSpace;
use crate::engine::settings::Settings;
use crate::engine::snapshots::Compaction;

/// How full the log of a server is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Pressure {
    /// The log can accept commands. Normally that means that it is within its size limit. While
    /// this server is low on space, the log may also exceed the limit by the size of the reserve,
    /// because the proposers then send only commands that free space.
    Normal,
    /// The log is full, but most of its entries are uncommitted, so no snapshot is due. A leader
    /// appends nothing in this state, because new entries would only wait behind the uncommitted
    /// ones. A follower in this state may still become the leader, because as the leader it might
    /// be able to commit those entries.
    AwaitingCommit,
    /// The log is too full for further commands until a snapshot compacts it. It still accepts the
    /// library's own entries.
    AwaitingSnapshot,
    /// The log is too full even for the library's own entries, which may use the last part of the
    /// reserve.
    Exhausted,
    /// The committed entries alone exceed the limit and the whole reserve, so even a follower stops
    /// accepting entries.
    Overflowing,
}

/// An activity that adds entries to the log. `Pressure::admits` decides whether the log has space
/// for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Work {
    /// A leader appends commands, or the empty entry that makes the state machine handle a
    /// deadline.
    Commands,
    /// A follower takes over the leadership.
    Leadership,
    /// A leader appends one of the library's own entries: to open a session, to mark a session as
    /// diverged, or to test which members can write.
    Bookkeeping,
    /// A follower stores entries from the leader. Uncommitted entries never stop this, even if they
    /// exceed all limits, because the leader may be unable to commit them until the follower has
    /// stored one more entry.
    Replication,
}

impl Pressure {
    /// Returns how full the log is. `free_space` is this server's level of free space, which
    /// decides whether commands may use the reserve.
    pub(super) fn of(
        log: &Log,
        compaction: &Compaction,
        free_space: FreeSpace,
        settings: &Settings,
    ) -> Self {
        let limit = compaction.max_log_bytes();
        let reserve = settings.reserve_bytes(log.membership());
        // Compute the hard limit from the largest membership in the log, not from the current one.
        // The reserve has one share per member. A member that was removed may have filled its
        // share, and its entries stay in the log until the next snapshot.
        let largest_reserve = settings.reserve_bytes(log.largest_membership());
        let hard_limit = limit.saturating_add(largest_reserve + largest_reserve / 2);
        let has_shortage = free_space != FreeSpace::Enough;
        let command_limit = if has_shortage { limit.saturating_add(reserve) } else { limit };

        if compaction.committed_bytes() > hard_limit {
            Self::Overflowing
        } else if log.size() <= command_limit {
            Self::Normal
        } else if !has_shortage && !compaction.is_due() {
            Self::AwaitingCommit
        } else if log.size() <= hard_limit {
            Self::AwaitingSnapshot
        } else {
            Self::Exhausted
        }
    }

    pub(in crate::engine) fn admits(self, work: Work) -> bool {
        match work {
            Work::Commands => self == Self::Normal,
            Work::Leadership => matches!(self, Self::Normal | Self::AwaitingCommit),
            Work::Bookkeeping => matches!(self, Self::Normal | Self::AwaitingSnapshot),
            Work::Replication => self != Self::Overflowing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Pressure::*;
    use super::*;
    use crate::entry::{EMPTY_ENTRY_BYTES, LogEntry, Payload};
    use crate::id::{LogId, Term};
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    /// A log of empty entries. A snapshot is due after 10 of them, the limit is 20, and each member
    /// adds 2 to the reserve.
    struct Server {
        log: Log,
        compaction: Compaction,
        settings: Settings,
    }

    impl Server {
        fn of(members: &[u32]) -> Self {
            let settings = Settings {
                snapshot_after_bytes: 10 * EMPTY_ENTRY_BYTES,
                trailing_bytes: 0,
                reserve_bytes_per_member: 2 * EMPTY_ENTRY_BYTES,
                ..Settings::default()
            };
            let log = Log::after(LogId::default(), Timestamp(0), voters(members).into());
            Self { log, compaction: Compaction::new(None, settings.clone()), settings }
        }

        fn append(&mut self, payload: Payload) {
            let id = LogId { term: Term(1), index: self.log.last().index.next() };
            self.log.push(LogEntry { id, time: Timestamp(0), payload });
        }

        fn pressure(&self, free_space: FreeSpace) -> Pressure {
            Pressure::of(&self.log, &self.compaction, free_space, &self.settings)
        }
    }

    fn pressure(entries: usize, committed: usize, free_space: FreeSpace) -> Pressure {
        let mut server = Server::of(&[1, 2, 3]);
        for _ in 0..entries {
            server.append(Payload::Noop);
        }
        server.compaction.handle_committed(committed * EMPTY_ENTRY_BYTES);
        server.pressure(free_space)
    }

    #[test]
    fn a_full_log_waits_for_commits_until_a_snapshot_is_due() {
        assert_eq!(pressure(20, 20, FreeSpace::Enough), Normal);
        assert_eq!(pressure(21, 10, FreeSpace::Enough), AwaitingCommit);
        assert_eq!(pressure(99, 10, FreeSpace::Enough), AwaitingCommit);
        assert_eq!(pressure(21, 11, FreeSpace::Enough), AwaitingSnapshot);
    }

    #[test]
    fn a_shortage_opens_one_reserve_to_commands() {
        assert_eq!(pressure(28, 28, FreeSpace::Exhausted), Normal);
        assert_eq!(pressure(29, 29, FreeSpace::Exhausted), AwaitingSnapshot);
    }

    #[test]
    fn only_committed_entries_stop_the_replication() {
        assert!(pressure(32, 32, FreeSpace::Exhausted).admits(Work::Bookkeeping));
        assert!(!pressure(33, 32, FreeSpace::Exhausted).admits(Work::Bookkeeping));
        assert!(pressure(99, 32, FreeSpace::Exhausted).admits(Work::Replication));
        assert!(!pressure(33, 33, FreeSpace::Exhausted).admits(Work::Replication));
    }

    #[test]
    fn the_removal_of_a_member_does_not_lower_the_limit_for_replication() {
        let mut server = Server::of(&[1, 2, 3, 4, 5, 6, 7]);
        server.compaction.handle_committed(44 * EMPTY_ENTRY_BYTES);
        server.append(Payload::Membership(voters(&[1, 2, 3, 4, 5, 6]).into()));
        assert!(server.pressure(FreeSpace::Exhausted).admits(Work::Replication));
    }
}
