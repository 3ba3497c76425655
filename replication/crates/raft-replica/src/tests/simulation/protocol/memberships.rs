//! Checks which membership a member uses, and when a leader changes it (Ongaro's thesis, §4.1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Step;
use crate::consensus::{Log, Raft};
use crate::entry::Payload;
use crate::id::{Index, MemberId};
use crate::membership::Membership;

#[derive(Default)]
pub(super) struct Memberships {
    /// The committed memberships, by the indexes of their entries.
    committed: BTreeMap<Index, Arc<Membership>>,
}

impl Memberships {
    pub(super) fn check(&mut self, step: &Step) {
        let raft = step.raft;
        let log = raft.log();
        if raft.commit() > step.before.commit {
            for (index, membership) in memberships_after(log, step.before.commit) {
                if index <= raft.commit() {
                    self.committed.entry(index).or_insert_with(|| Arc::clone(membership));
                }
            }
        }
        if log.last() != step.before.last || log.start() != step.before.start {
            self.check_log(raft);
            if raft.is_leader() {
                check_change(raft);
            }
        }
    }

    /// The last membership of a log is in force, and the membership that counts as committed really
    /// is committed.
    fn check_log(&self, raft: &Raft) {
        let log = raft.log();
        let in_log = memberships_after(log, Index(0)).last().map(|(_, membership)| membership);
        if let Some(last) = in_log.or_else(|| self.committed_at(log.start().index)) {
            assert!(is_same(log.membership(), last), "{} uses a wrong membership", raft.id());
        }
        if let Some(committed) = self.committed_at(raft.commit()) {
            let is_known = is_same(log.membership_at(raft.commit()), committed);
            assert!(is_known, "{} has forgotten a committed membership", raft.id());
        }
        if let Some((_, latest)) = self.committed.last_key_value() {
            let is_committed = raft.committed_membership().version <= latest.version;
            assert!(is_committed, "{} relies on an uncommitted membership", raft.id());
        }
    }

    fn committed_at(&self, index: Index) -> Option<&Arc<Membership>> {
        self.committed.range(..=index).next_back().map(|(_, membership)| membership)
    }
}

/// All quorums that can still decide must overlap, so a leader changes one voter at a time, and
/// only after it committed the last change and an entry of its own.
fn check_change(leader: &Raft) {
    let log = leader.log();
    let term = Some(leader.term());
    let index = log.membership_index();
    let is_bootstrap = index == Index(1);
    if is_bootstrap || index <= leader.commit() || log.term(index) != term {
        return;
    }
    assert_eq!(log.term(leader.commit()), term, "a change precedes the leader's first commit");
    assert_eq!(memberships_after(log, leader.commit()).count(), 1, "two changes are uncommitted");
    let before: BTreeSet<MemberId> = log.membership_at(leader.commit()).voters().collect();
    let after: BTreeSet<MemberId> = log.membership().voters().collect();
    assert!(before.symmetric_difference(&after).count() <= 1, "a change affects several voters");
}

/// Returns the memberships in the entries after an index, with their indexes.
fn memberships_after(log: &Log, index: Index) -> impl Iterator<Item = (Index, &Arc<Membership>)> {
    log.entries_from(index + 1).filter_map(|entry| match &entry.payload {
        Payload::Membership(membership) => Some((entry.id.index, membership)),
        _ => None,
    })
}

/// Compares only what the consensus needs, which is much faster.
fn is_same(one: &Membership, other: &Membership) -> bool {
    one.version == other.version && one.members == other.members
}
