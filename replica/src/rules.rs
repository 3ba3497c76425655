//! The rules that keep a cluster correct, by name.
//!
//! Tests switch one rule off at a time, and show that a scenario fails without it. The table is in
//! `mutants.rs`. A rule that no scenario needs has to go, with its code.

/// Defines the rules and the list of all rules.
macro_rules! rules {
    ($($(#[$text:meta])+ $name:ident,)+) => {
        /// A rule of the protocol. The code that enforces it calls [`is_off`](Self::is_off).
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub(crate) enum Rule {
            $($(#[$text])+ $name,)+
        }

        #[cfg(test)]
        pub(crate) const ALL: &[Rule] = &[$(Rule::$name),+];
    };
}

rules! {
    /// A vote compares the terms of the last entries before their indexes.
    CompareTermsOfLastEntries,
    /// A server votes once per term.
    VoteOnce,
    /// A vote is on the disk before its candidate learns of it.
    VoteIsDurable,
    /// A candidate leads only when its own vote is on its disk.
    CandidateVotesFirst,
    /// Only a granted vote counts.
    CountGrantsOnly,
    /// A candidate begins a new term only if it would win.
    AskBeforeElection,
    /// A server whose disk hangs grants no preliminary vote.
    PromiseOnlyWritableVotes,
    /// A server whose leader is alive grants no vote.
    ProtectLeader,
    /// A leader that does not hear a majority resigns.
    CheckQuorum,
    /// A leader whose disk hangs resigns.
    CheckDisk,
    /// A former leader learns that its term is over.
    AnswerFormerLeaders,

    /// A leader's own entry counts only when it is on its disk.
    LeaderWritesFirst,
    /// A follower acknowledges entries that are on its disk.
    AcknowledgeDurableEntries,
    /// A write that began with other entries does not count for those that have replaced them.
    ForgetReplacedEntries,
    /// A leader commits only by counting entries of its own term.
    CommitOwnTerm,
    /// A follower checks the entry before the first new one.
    CheckPreviousEntry,
    /// A late message removes no entries.
    KeepKnownEntries,
    /// A follower commits only entries that it has compared with the leader's.
    CommitComparedEntries,
    /// Without a majority, the log does not grow without limit.
    BoundLog,

    /// Only a round that began after a read confirms it.
    ConfirmReadsByLaterRound,
    /// A new leader answers reads only after its first entry is committed, and they see that entry.
    ReadsSeeFirstEntry,
    /// The processes of a server use different numbers for their reads.
    NewReadNumbers,

    /// No change of the membership before the leader has committed an entry of its own.
    ChangeAfterFirstCommit,
    /// No change of the membership before the last one is committed.
    ChangeOneByOne,
    /// Only one voter changes at a time.
    ChangeOneVoter,
    /// A new server gets the log before it has a vote.
    LearnFirst,
    /// A learner stands for election if a candidate needs its vote and has an older log.
    LearnerBreaksDeadlock,
    /// After each change, a majority answers.
    KeepMajority,
    /// Unreachable servers are removed before new ones are added.
    RemoveUnreachableFirst,
    /// A leader that has to go goes last.
    RemoveLeaderLast,
    /// A server that is wanted, but no member any more, is added again when it asks.
    AddAgain,

    /// A cluster begins only when all listed servers agree on the list.
    FoundTogether,
    /// The founder has the first entry on its disk before it sends it. Otherwise it could found two clusters.
    FoundOnce,
    /// Until then, the founder does not mention the cluster in other messages either.
    FoundSilently,
    /// Votes and acknowledgements of a server count only if they come from its known disk.
    CheckDisks,
    /// A server whose data folder was replaced by an empty one takes no part.
    RefuseOtherDisks,
    /// A server that has lost entries takes no part in elections until it has them again.
    NoVoteAfterLoss,

    /// A command is applied once, although it is in the log twice.
    SkipRepeatedCommands,
    /// A command waits for the one before it.
    SkipEarlyCommands,
    /// The commands of a process are skipped once a later process of its server has proposed some.
    SkipFormerProcesses,
    /// Each process of a server has a number of its own.
    CountStarts,
    /// A snapshot contains the sessions, with the responses that may not have arrived.
    RestoreSessions,
    /// A command that got lost on its way to the leader is sent again.
    ResendCommands,

    /// Servers forward packets for others that are not connected.
    ForwardPackets,
    /// A packet does not go back to a server that has forwarded it.
    NeverReturn,
    /// A server gets a packet to forward from one server, and not from each one.
    ForwardOnce,

    /// A batch of the log counts only after a sync.
    SyncBatches,
    /// The name of a new file is synced before the file is used.
    SyncNames,
    /// After a failed write or sync, the log is not used any more. A later sync could succeed without the data.
    StopAfterFailure,
    /// Each batch repeats the term and the vote, since older ones are deleted.
    RepeatVote,
    /// At the start, the end of the log is written again. The disk may not have what the page cache shows.
    WriteEndAgain,
    /// Damage in the middle of the log is reported, and not cut off like an incomplete write.
    ReportDamage,
    /// The server notices if the log ends before the last synced batch.
    NoticeLostBatches,
    /// A snapshot gets its name when it is complete.
    InstallByRename,
    /// A server gets no further snapshot before it has restored the last one.
    RestoreBeforeNext,
    /// A late snapshot of its own does not hide the one that a server has got from the leader.
    OfferLatestSnapshot,
    /// A new snapshot makes room for a log that waits for it.
    SnapshotsMakeRoom,
    /// The next snapshot waits for a follower that catches up.
    KeepLogForFollowers,
    /// A leader that cannot make room in its log hands over.
    HandOverFullLog,
    /// A leader whose snapshot is damaged writes a new one.
    ReplaceDamagedSnapshot,

    /// The servers compare what their state machines respond.
    CompareResponses,
}

impl Rule {
    /// Returns whether a test has switched the rule off.
    #[cfg(not(test))]
    #[inline]
    pub(crate) const fn is_off(self) -> bool {
        false
    }

    #[cfg(test)]
    pub(crate) fn is_off(self) -> bool {
        OFF.get() == Some(self)
    }

    /// Runs a test without this rule.
    #[cfg(test)]
    pub(crate) fn without<R>(self, test: impl FnOnce() -> R) -> R {
        OFF.set(Some(self));
        let result = test();
        OFF.set(None);
        result
    }
}

#[cfg(test)]
thread_local! {
    static OFF: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}
