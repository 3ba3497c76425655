//! The leader's side of proposals.

use crate::consensus::Raft;
use crate::engine::apply_queue::ApplyQueue;
use crate::engine::packet::{Commands, Proposal, Retransmit};
use crate::entry::{Command, Payload, Timestamp};
use crate::id::{Index, SessionId, Term};
use crate::machine::Sessions;

/// Appends only entries that will take effect. So copies never fill the log, and proposers can repeat freely.
#[derive(Debug, Default)]
pub(in crate::engine) struct Admission {
    /// The term that this server leads.
    term: Term,
    /// The last entry that `sessions` includes.
    index: Index,
    sessions: Sessions,
}

impl Admission {
    /// Appends the new part of a proposal to the log of a leader. Returns a response if commands are missing.
    pub(in crate::engine) fn handle_proposal(
        &mut self,
        proposal: Proposal,
        raft: &mut Raft,
        committed: &ApplyQueue,
        now: Timestamp,
    ) -> Option<Retransmit> {
        self.catch_up(raft, committed);
        match proposal {
            Proposal::OpenSession(open) => {
                self.append(Payload::OpenSession(open.into()), raft, now);
            }
            Proposal::Acknowledge { session, sequence } => {
                self.append(Payload::Acknowledge { session, sequence }, raft, now);
            }
            Proposal::Commands(Commands { session, attempt, previous, acknowledged, commands }) => {
                let last = self.sessions.get(session)?.last;
                if previous > last {
                    return Some(Retransmit { session, attempt, last });
                }
                for (sequence, body) in (previous + 1..).zip(commands) {
                    let command = Command { session, sequence, acknowledged, body };
                    self.append(Payload::Command(command), raft, now);
                }
            }
        }
        None
    }

    /// Appends the mark of a diverged session to the log of a leader, if it will take effect.
    pub(in crate::engine) fn mark_diverged(
        &mut self,
        session: SessionId,
        raft: &mut Raft,
        committed: &ApplyQueue,
        now: Timestamp,
    ) {
        self.catch_up(raft, committed);
        self.append(Payload::MarkDiverged(session), raft, now);
    }

    /// Computes the sessions at the end of the log.
    fn catch_up(&mut self, raft: &Raft, committed: &ApplyQueue) {
        if self.term != raft.term() || self.index < committed.dispatched() {
            let sessions = committed.sessions().clone();
            *self = Self { term: raft.term(), index: committed.dispatched(), sessions };
        }
        for entry in raft.log().entries_from(self.index.next()) {
            self.sessions.apply(&entry.payload);
            self.index = entry.id.index;
        }
    }

    fn append(&mut self, payload: Payload, raft: &mut Raft, now: Timestamp) {
        if self.sessions.apply(&payload) {
            self.index = raft.propose(payload, now);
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

    const SESSION: SessionId = SessionId { member: MemberId(1), nonce: 7 };

    fn open(session: SessionId) -> Proposal {
        Proposal::OpenSession(OpenSession::of(session, None))
    }

    fn commands(previous: u64, count: usize) -> Proposal {
        let (session, commands) = (SESSION, vec!["".into(); count]);
        Proposal::Commands(Commands { session, attempt: 5, previous, acknowledged: 0, commands })
    }

    #[test]
    fn only_the_new_part_of_a_proposal_is_appended_and_a_gap_is_reported() {
        let (mut admission, mut raft) = (Admission::default(), leader(voters(&[1])));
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
            let before = raft.log().last().index;
            let result = admission.handle_proposal(proposal, &mut raft, &committed, Timestamp(0));
            assert_eq!((raft.log().last().index.ahead_of(before), result), (entries, response));
        }
    }

    #[test]
    fn a_membership_counts_although_it_was_compacted_between_two_proposals() {
        let (mut admission, mut raft) = (Admission::default(), leader(voters(&[1])));
        let (mut committed, mut next) = (ApplyQueue::default(), voters(&[1, 2]));
        admission.handle_proposal(open(SESSION), &mut raft, &committed, Timestamp(0));
        next.members.get_mut(&MemberId(2)).unwrap().suffrage = Suffrage::Learner;
        let index = raft.change_membership(next, Timestamp(0)).unwrap();
        flush(&mut raft);
        committed.poll_entries(&raft);
        raft.compact(index, 0);
        let session = SessionId { member: MemberId(2), nonce: 7 };
        admission.handle_proposal(open(session), &mut raft, &committed, Timestamp(0));
        assert_eq!((raft.log().start().index, raft.log().last().index), (index, index.next()));
    }
}
