//! Checks the progress that leaders record for their followers, and the entries that they commit.

use std::collections::BTreeMap;

use super::{ProcessId, Step};
use crate::consensus::Body;
use crate::id::{Index, LogId, MemberId, Term};
use crate::tests::simulation::safety::contains;

#[derive(Default)]
pub(super) struct Replication {
    /// The entries that each member reported as durable, by the term of the message.
    acknowledged: BTreeMap<(Term, MemberId), Vec<LogId>>,
    /// The last entry that each process accepted from a leader, with the term of that leader.
    accepted: BTreeMap<ProcessId, (Term, LogId)>,
    committed: Index,
}

impl Replication {
    /// Returns the greatest commit index that any member reached.
    pub(super) fn committed(&self) -> Index {
        self.committed
    }

    pub(super) fn check(&mut self, step: &Step) {
        self.record_acknowledgements(step);
        check_durable(step);
        self.check_follower(step);
        self.check_progress(step);
        let commit = step.raft.commit();
        if commit > step.before.commit && (commit > self.committed || step.keeps_leading()) {
            self.check_commit(step);
        }
        self.committed = self.committed.max(commit);
    }

    fn record_acknowledgements(&mut self, step: &Step) {
        for (_, message) in &step.sent {
            let durable = match message.body {
                Body::AppendEntriesResponse { durable, .. } => {
                    let accepted = self.accepted.entry(step.process).or_default();
                    *accepted = (message.term, durable).max(*accepted);
                    durable
                }
                Body::HeartbeatResponse { durable, .. } => durable,
                _ => continue,
            };
            let entries = self.acknowledged.entry((message.term, step.raft.id())).or_default();
            if entries.last() != Some(&durable) {
                entries.push(durable);
            }
        }
    }

    /// Only the leader of a later term can remove an entry that a follower acknowledged.
    fn check_follower(&self, step: &Step) {
        let raft = step.raft;
        let Some(&(term, entry)) = self.accepted.get(&step.process) else { return };
        let is_kept = term < raft.term() || contains(raft.log(), entry);
        assert!(is_kept, "{} has dropped {entry:?} within term {term}", raft.id());
    }

    /// A follower's log matched the leader's up to `matched`, *in the leader's term*. Entries that
    /// it had in an earlier term may have been replaced since.
    fn check_progress(&self, step: &Step) {
        let term = step.raft.term();
        for (follower, progress) in step.raft.progress() {
            let matched = progress.matched();
            let is_proof = |id: LogId| id.index >= matched && contains(step.raft.log(), id);
            let is_true =
                matched == Index(0) || self.acknowledgements(term, follower).any(is_proof);
            assert!(is_true, "{follower} has not acknowledged entry {matched} in term {term}");
        }
    }

    /// An entry is committed by the leader that created it, once it is durable on a quorum
    /// (Ongaro's thesis, §3.6.2).
    fn check_commit(&self, step: &Step) {
        let raft = step.raft;
        let index = raft.commit();
        let term = raft.log().term(index).expect("the commit index is the end of an entry");
        let entry = LogId { term, index };
        assert_eq!(step.led_term(), Some(term), "{} commits {entry:?} of another term", raft.id());
        let has_entry = |member| {
            if member == raft.id() {
                raft.durable() >= index
            } else {
                self.acknowledgements(term, member).any(|id| id >= entry)
            }
        };
        assert!(step.has_quorum(has_entry), "{} commits {entry:?} without a quorum", raft.id());
    }

    /// Returns the entries that a member acknowledged in a term, the latest first.
    fn acknowledgements(&self, term: Term, member: MemberId) -> impl Iterator<Item = LogId> {
        self.acknowledged.get(&(term, member)).into_iter().flatten().rev().copied()
    }
}

/// A durable entry stays durable while it is in the log.
fn check_durable(step: &Step) {
    let raft = step.raft;
    assert!(raft.durable() <= raft.log().last().index, "{} has written too much", raft.id());
    // Two leaders can replace an entry, and bring it back within one step.
    if let Some(entry) = step.before.durable.filter(|_| step.before.term == raft.term()) {
        let is_kept = raft.durable() >= entry.index || !contains(raft.log(), entry);
        assert!(is_kept, "{} forgets that {entry:?} is durable", raft.id());
    }
}
