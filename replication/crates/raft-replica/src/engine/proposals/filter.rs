//! Decides which proposals the leader appends to its log.
//!
//! To recognize duplicates, the filter keeps its own copy of the session table, and applies
//! uncommitted entries to that copy as well as committed ones. The copy stays valid throughout a
//! term, because a leader never removes entries from its log, and the engine appends each admitted
//! entry at once. Between two terms, another leader may have replaced the uncommitted entries, so
//! the filter rebuilds the copy in each new term.

use crate::consensus::Raft;
use crate::engine::apply_queue::ApplyQueue;
use crate::engine::packet::{Proposal, ProposedCommands, Retransmit};
use crate::entry::{Command, Payload};
use crate::id::{Index, SessionId, Term};
use crate::machine::Sessions;

/// Filters the proposals that reach the leader, and drops those that would have no effect, such as
/// duplicates. Proposers can therefore retransmit freely without filling the log.
#[derive(Debug, Default)]
pub(in crate::engine) struct ProposalFilter {
    /// The term in which `sessions` was computed.
    term: Term,
    /// The last entry that `sessions` includes.
    index: Index,
    sessions: Sessions,
}

/// The leader's decision about a proposal.
#[derive(Debug, Default)]
#[must_use]
pub(in crate::engine) struct Admitted {
    /// The entries to append: the parts of the proposal that are not in the log yet.
    pub entries: Vec<Payload>,
    /// A request to retransmit, if earlier commands of the session are missing.
    pub gap: Option<Retransmit>,
}

impl ProposalFilter {
    /// Decides which parts of a proposal this leader appends. The caller must append the returned
    /// entries before any other entry, because the filter already counts them as part of the log.
    pub(in crate::engine) fn admit(
        &mut self,
        proposal: Proposal,
        raft: &Raft,
        committed: &ApplyQueue,
    ) -> Admitted {
        self.catch_up(raft, committed);
        let payload = match proposal {
            Proposal::OpenSession(open) => Payload::OpenSession(open.into()),
            Proposal::Acknowledge { session, sequence } => {
                Payload::Acknowledge { session, sequence }
            }
            Proposal::Commands(commands) => return self.admit_commands(commands),
        };
        let mut admitted = Admitted::default();
        if self.include(&payload) {
            admitted.entries.push(payload);
        }
        admitted
    }

    fn admit_commands(&mut self, commands: ProposedCommands) -> Admitted {
        let ProposedCommands { session, attempt, previous, acknowledged, commands } = commands;
        let mut admitted = Admitted::default();
        let Some(last) = self.sessions.get(session).map(|session| session.last) else {
            return admitted;
        };
        if previous > last {
            admitted.gap = Some(Retransmit { session, attempt, last });
            return admitted;
        }
        for (sequence, body) in (previous + 1..).zip(commands) {
            let payload = Payload::Command(Command { session, sequence, acknowledged, body });
            if self.include(&payload) {
                admitted.entries.push(payload);
            }
        }
        admitted
    }

    /// Returns the entry that marks a session as diverged, or `None` if the entry would have no
    /// effect. The caller must append the returned entry before any other entry, because the filter
    /// already counts it as part of the log.
    pub(in crate::engine) fn admit_mark(
        &mut self,
        session: SessionId,
        raft: &Raft,
        committed: &ApplyQueue,
    ) -> Option<Payload> {
        self.catch_up(raft, committed);
        let mark = Payload::MarkDiverged(session);
        let takes_effect = self.include(&mark);
        takes_effect.then_some(mark)
    }

    /// Brings `sessions` up to date with the end of the log.
    fn catch_up(&mut self, raft: &Raft, committed: &ApplyQueue) {
        if self.term != raft.term() || self.index < committed.dispatched() {
            let sessions = committed.sessions().clone();
            *self = Self { term: raft.term(), index: committed.dispatched(), sessions };
        }
        for entry in raft.log().entries_from(self.index.next()) {
            self.sessions.apply(&entry.payload);
            self.index = entry.id.index;
        }
        assert_eq!(self.index, raft.log().last().index, "the log has all admitted entries");
    }

    /// Applies a proposed entry to the filter's session table. Returns `false` if the entry has no
    /// effect, for example because it is a duplicate. Such an entry must not be appended.
    fn include(&mut self, payload: &Payload) -> bool {
        let takes_effect = self.sessions.apply(payload);
        if takes_effect {
            self.index = self.index + payload.width();
        }
        takes_effect
    }
}

#[cfg(test)]
impl ProposalFilter {
    pub(in crate::engine) fn check_invariants(&self, raft: &Raft, committed: &ApplyQueue) {
        if !raft.is_leader() || self.term != raft.term() {
            return;
        }
        assert!(self.index <= raft.log().last().index, "an admitted entry was not appended");
        if self.index == committed.dispatched() {
            assert_eq!(&self.sessions, committed.sessions(), "the filter predicted other sessions");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::tests::{flush, leader};
    use crate::entry::OpenSession;
    use crate::id::MemberId;
    use crate::membership::Suffrage;
    use crate::membership::tests::voters;
    use crate::timestamp::Timestamp;

    const SESSION: SessionId = SessionId { member: MemberId(1), nonce: 7 };

    fn open(session: SessionId) -> Proposal {
        Proposal::OpenSession(OpenSession::of(session, None))
    }

    fn commands(previous: u64, count: usize) -> Proposal {
        let session = SESSION;
        let commands = vec!["".into(); count];
        Proposal::Commands(ProposedCommands {
            session,
            attempt: 5,
            previous,
            acknowledged: 0,
            commands,
        })
    }

    fn append(admitted: Admitted, raft: &mut Raft) {
        for payload in admitted.entries {
            raft.propose(payload, Timestamp(0));
        }
    }

    #[test]
    fn only_the_new_part_of_a_proposal_is_admitted_and_a_gap_is_reported() {
        let mut filter = ProposalFilter::default();
        let mut raft = leader(voters(&[1]));
        let committed = ApplyQueue::default();
        let acknowledge = Proposal::Acknowledge { session: SESSION, sequence: 3 };
        let gap = Some(Retransmit { session: SESSION, attempt: 5, last: 3 });
        for (proposal, entries, response) in [
            (commands(0, 2), 0, None),
            (open(SESSION), 1, None),
            (commands(0, 2), 2, None),
            (open(SESSION), 0, None),
            (commands(1, 2), 1, None),
            (commands(3, 0), 0, None),
            (commands(4, 1), 0, gap),
            (acknowledge.clone(), 1, None),
            (acknowledge, 0, None),
        ] {
            let admitted = filter.admit(proposal, &raft, &committed);
            assert_eq!(admitted.entries.len(), entries);
            assert_eq!(admitted.gap, response);
            append(admitted, &mut raft);
        }
    }

    #[test]
    fn a_membership_counts_although_it_was_compacted_between_two_proposals() {
        let mut filter = ProposalFilter::default();
        let mut raft = leader(voters(&[1]));
        let mut committed = ApplyQueue::default();
        append(filter.admit(open(SESSION), &raft, &committed), &mut raft);
        let mut next = voters(&[1, 2]);
        next.members.get_mut(&MemberId(2)).unwrap().suffrage = Suffrage::Learner;
        let index = raft.change_membership(next, Timestamp(0)).unwrap();
        flush(&mut raft);
        committed.poll_entries(&raft);
        raft.compact(index, 0);
        let session = SessionId { member: MemberId(2), nonce: 7 };
        assert_eq!(raft.log().start().index, index);
        assert_eq!(filter.admit(open(session), &raft, &committed).entries.len(), 1);
    }
}
