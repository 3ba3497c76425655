//! Linearizable reads of this server.
//!
//! The leader confirms that it still leads, and says up to which index the read must see the log.

use std::time::Duration;

use raft_cluster::Pid;

use crate::consensus::message::Body;
use crate::consensus::{Consensus, Role};
use crate::rules::Rule;

/// Reads are numbered. An answer for one number holds for all reads before it, too.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Reads {
    /// The last read that was begun.
    begun: u64,
    /// The last read that the leader was asked for.
    asked: u64,
    /// The last read that was answered.
    answered: u64,
    /// What the answered reads must see.
    index: u64,
    /// How long the leader has not answered.
    waiting: Duration,
}

impl Reads {
    /// Processes of the same server never use the same numbers, so a late answer to an earlier process
    /// does no harm.
    pub(crate) fn new(start: u64) -> Self {
        let none = if Rule::NewReadNumbers.is_off() { 0 } else { start << 40 };
        Self { begun: none, asked: none, answered: none, index: 0, waiting: Duration::ZERO }
    }

    pub(crate) fn answer(&mut self, id: u64, index: u64) {
        if id > self.answered && id <= self.begun {
            self.answered = id;
            self.index = self.index.max(index);
            self.waiting = Duration::ZERO;
        }
    }

    /// Asks again, since the request or its answer may be lost.
    pub(crate) fn ask_again(&mut self) {
        self.asked = self.answered;
        self.waiting = Duration::ZERO;
    }

    pub(crate) fn advance(&mut self, elapsed: Duration) {
        const PATIENCE: Duration = Duration::from_millis(500);
        if self.asked > self.answered {
            self.waiting += elapsed;
            if self.waiting >= PATIENCE {
                self.ask_again();
            }
        }
    }
}

impl Consensus {
    /// Begins a read. Returns its number.
    pub(crate) fn begin_read(&mut self) -> u64 {
        self.reads.begun += 1;
        self.reads.begun
    }

    /// Returns the last answered read, and the index up to which it and all reads before it must see
    /// the log.
    pub(crate) fn answered_read(&self) -> (u64, u64) {
        (self.reads.answered, self.reads.index)
    }

    /// Asks the leader for all reads that have begun since the last request.
    pub(super) fn request_read(&mut self) {
        let Reads { begun, asked, .. } = self.reads;
        let Some(leader) = self.leader.filter(|_| begun > asked) else { return };
        self.reads.asked = begun;
        if let Role::Leader(_) = self.role {
            self.answer_read(self.me, begun);
        } else {
            self.send(leader, Body::ReadRequest { id: begun });
        }
    }
}

/// A read that waits until a majority has confirmed the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingRead {
    from: Pid,
    id: u64,
    /// The read must see the log up to this index.
    index: u64,
    /// The first round that can confirm the leader for this read.
    pub(super) round: u64,
}

impl Consensus {
    /// Answers the read of a server once a majority has confirmed this leader.
    pub(super) fn answer_read(&mut self, from: Pid, id: u64) {
        let Role::Leader(leader) = &mut self.role else { return };
        // All entries that were committed before are in front of the leader's first entry.
        let first = if Rule::ReadsSeeFirstEntry.is_off() { 0 } else { leader.first };
        let round = leader.round + u64::from(!Rule::ConfirmReadsByLaterRound.is_off());
        leader.reads.push_back(PendingRead { from, id, index: self.commit.max(first), round });
    }

    pub(super) fn confirm_reads(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        // A read would wait for an entry that the next leader may not have.
        let is_new = self.commit < leader.first && !Rule::ReadsSeeFirstEntry.is_off();
        if leader.reads.is_empty() || is_new {
            return;
        }
        let round = |pid| leader.peers.get(&pid).map_or(0, |peer| peer.round);
        let own = leader.round;
        let members = self.log.membership();
        let confirmed =
            members.reached_by_majority(|pid| if pid == self.me { own } else { round(pid) });
        let count = leader.reads.partition_point(|read| read.round <= confirmed);
        let reads: Vec<PendingRead> = leader.reads.drain(..count).collect();
        for PendingRead { from, id, index, .. } in reads {
            if from == self.me {
                self.reads.answer(id, index);
            } else {
                self.send(from, Body::ReadReply { id, index });
            }
        }
    }
}
