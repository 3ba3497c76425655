//! Checks the confirmation of each read (Ongaro's thesis, §6.4).

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ProcessId, Step};
use crate::consensus::{Body, ConfirmedRead, ReadNumber};
use crate::id::{Index, MemberId, Term};

#[derive(Default)]
pub(super) struct Reads {
    /// The reads of each process, by their numbers.
    reads: BTreeMap<(ProcessId, ReadNumber), Read>,
    /// When each member sent its last message of a term.
    last_messages: BTreeMap<(Term, MemberId), Duration>,
}

struct Read {
    began_at: Duration,
    /// The greatest commit index of any member at that time.
    committed: Index,
    /// A leader sent a response.
    is_answered: bool,
}

impl Reads {
    /// Checks a step. `committed` is the greatest commit index before it.
    pub(super) fn check(&mut self, step: &Step, committed: Index) {
        for number in step.before.begun_read.0 + 1..=step.raft.last_read().0 {
            let read = Read { began_at: step.now, committed, is_answered: false };
            self.reads.insert((step.process, ReadNumber(number)), read);
        }
        for (_, message) in &step.sent {
            self.last_messages.insert((message.term, step.raft.id()), step.now);
            if let Body::ReadIndexResponse { id, index } = message.body {
                let key = (ProcessId(id.nonce.0), id.number);
                self.reads.get_mut(&key).expect("the read has begun").is_answered = true;
                self.check_leadership(step, &self.reads[&key]);
                check_index(&self.reads[&key], index);
            }
        }
        let ConfirmedRead { number, index } = step.raft.confirmed_read();
        if number != step.before.confirmed_read {
            let read = self.reads.get(&(step.process, number)).expect("the read has begun");
            if !read.is_answered {
                self.check_leadership(step, read);
            }
            check_index(read, index);
        }
    }

    /// Only a leader confirms a read, and only if a quorum was still in its term after the read
    /// began.
    ///
    /// Any message shows that: a response to a heartbeat, or the request. But not if its sender may
    /// have forgotten a vote.
    fn check_leadership(&self, step: &Step, read: &Read) {
        let leader = step.raft.id();
        let Some(term) = step.led_term() else { panic!("{leader} confirms a read by itself") };
        let was_in_term = |member| {
            let last_message = self.last_messages.get(&(term, member));
            let is_recent = last_message.is_some_and(|at| *at >= read.began_at);
            member == leader || is_recent && !step.before.rolled_back.contains(&member)
        };
        assert!(step.has_quorum(was_in_term), "{leader} confirms a read without a quorum");
    }
}

fn check_index(read: &Read, index: Index) {
    assert!(index >= read.committed, "the read index {index} misses entry {}", read.committed);
}
