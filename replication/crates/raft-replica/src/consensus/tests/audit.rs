//! What must be true after every step.

use std::collections::BTreeMap;

use crate::consensus::{Raft, Violation, Write};
use crate::entry::LogEntry;
use crate::id::{Index, LogId, MemberId, Term};

/// Everything that the servers of a cluster have ever decided.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Audit {
    leaders: BTreeMap<Term, MemberId>,
    /// All entries that were ever in a log, each with the position before it.
    entries: BTreeMap<LogId, (LogId, LogEntry)>,
    /// The committed entry of each index.
    committed: Vec<Commit>,
    /// The only member that may be suspected of having lost entries.
    pub(super) rolled_back: Option<MemberId>,
    /// The test forged a message, so servers may report violations.
    pub(super) has_forgeries: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Commit {
    entry: LogEntry,
    /// The term of the server that was the first to commit the entry.
    term: Term,
}

impl Audit {
    /// Returns the index of the last entry that any server committed.
    pub(super) fn committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Forgets the entries that no log contains any more.
    pub(super) fn forget_entries(&mut self) {
        self.entries.clear();
    }

    /// Checks a server. `before` is the last entry that it had committed when it was checked last.
    pub(super) fn check(&mut self, server: &Raft, before: Index) {
        self.check_leader(server);
        self.check_commits(server, before);
        for (id, _) in server.progress().filter(|(_, progress)| progress.has_lost_entries()) {
            assert_eq!(Some(id), self.rolled_back, "an honest follower looks rolled back");
        }
    }

    /// Without forged messages, no server may report a violation.
    pub(super) fn check_report(&self, violation: Option<Violation>) {
        if !self.has_forgeries {
            assert_eq!(violation, None);
        }
    }

    /// Each term has at most one leader, and a leader's log contains all committed entries of earlier terms.
    fn check_leader(&mut self, server: &Raft) {
        if !server.is_leader() || self.leaders.get(&server.term()) == Some(&server.id()) {
            return;
        }
        let term = server.term();
        let me = server.id();
        let other = self.leaders.insert(term, me);
        assert_eq!(other, None, "server {me} leads term {term}, too");
        let earlier = self.committed.iter().rev().find(|commit| commit.term < term);
        if let Some(commit) = earlier {
            let id = commit.entry.id;
            assert!(server.log().matches(id), "leader {me} lacks the committed entry {id:?}");
        }
    }

    /// All servers commit the same entries, and never fewer than before.
    fn check_commits(&mut self, server: &Raft, before: Index) {
        let me = server.id();
        let commit = server.commit();
        let log = server.log();
        assert!(commit >= before, "server {me} has committed {commit} entries after {before}");
        assert!(log.term(commit).is_some(), "server {me} has committed a part of an entry");
        if commit > self.committed() {
            let term = Some(server.term());
            assert_eq!(log.term(commit), term, "server {me} commits an entry of an earlier term");
        }
        for index in (before.0 + 1..=commit.0).map(Index) {
            let own = log.entries_from(index).next().filter(|entry| entry.previous_index() < index);
            match (own, self.committed.get(index.0 as usize - 1)) {
                (Some(entry), Some(Commit { entry: known, .. })) => {
                    assert_eq!(entry, known, "server {me} has committed another entry");
                }
                (Some(entry), None) => {
                    self.committed.push(Commit { entry: entry.clone(), term: server.term() });
                }
                (None, Some(Commit { entry: known, .. })) if index == log.start().index => {
                    assert_eq!(log.start(), known.id, "the log of server {me} begins elsewhere");
                }
                (None, known) => assert!(known.is_some(), "nobody has committed entry {index}"),
            }
        }
    }

    /// If two logs contain an entry with the same term and index, all entries before it are the same, too.
    pub(super) fn check_write(&mut self, server: &Raft, write: &Write) {
        for entry in &write.entries {
            let index = entry.previous_index();
            let Some(term) = server.log().term(index) else { continue };
            let new = (LogId { term, index }, entry.clone());
            let known = self.entries.entry(entry.id).or_insert_with(|| new.clone());
            assert_eq!(*known, new, "the log of server {} has another entry", server.id());
        }
    }
}
