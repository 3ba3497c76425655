//! Checks the invariants from which Raft's safety follows.
//!
//! A wrong decision rarely does visible harm, since that takes several more faults at the right
//! moments. These checks therefore compare each decision of a member with the messages that the
//! other members really sent. [`Durability`](super::durability::Durability) in turn compares these
//! messages with the disks.

mod elections;
mod memberships;
mod reads;
mod replication;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_cluster::Pid;

use self::elections::Elections;
use self::memberships::Memberships;
use self::reads::Reads;
use self::replication::Replication;
use super::Journals;
use crate::consensus::{Message, Raft, ReadNumber};
use crate::engine::packet::{Content, Packet};
use crate::id::{Index, LogId, MemberId, Term};
use crate::membership::Membership;

#[derive(Default)]
pub(super) struct Protocol {
    processes: BTreeMap<ProcessId, State>,
    elections: Elections,
    replication: Replication,
    reads: Reads,
    memberships: Memberships,
}

/// The nonce of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ProcessId(u64);

/// A turn or a job of a process.
struct Step<'a> {
    process: ProcessId,
    before: &'a State,
    /// The state after the step.
    raft: &'a Raft,
    /// The member's own messages, with their receivers.
    sent: Vec<(MemberId, &'a Message)>,
    now: Duration,
    /// The true time, plus what the member's monotonic clock has gained. The member's timeouts
    /// follow that clock.
    own_time: Duration,
    election_timeout: Duration,
}

/// The state of a process between two steps.
#[derive(Default)]
struct State {
    term: Term,
    leader: Option<MemberId>,
    start: LogId,
    last: LogId,
    commit: Index,
    /// The last entry on the disk, unless it is compacted.
    durable: Option<LogId>,
    membership: Arc<Membership>,
    /// The followers whose loss of entries this leader detected.
    rolled_back: Vec<MemberId>,
    begun_read: ReadNumber,
    confirmed_read: ReadNumber,
}

impl Protocol {
    pub(super) fn check(&mut self, cluster: &Journals, pid: Pid, packets: &[(Pid, Packet)]) {
        let raft = cluster.raft(pid).unwrap();
        let process = ProcessId(raft.nonce().0);
        let state = self.processes.entry(process).or_insert_with(|| State::at_start(raft));
        let step = Step {
            process,
            before: state,
            raft,
            sent: packets.iter().filter_map(|(_, packet)| own_message(raft, packet)).collect(),
            now: cluster.now(),
            own_time: cluster.now() + cluster.servers[&pid].clock_gain,
            election_timeout: cluster.settings.raft.election_timeout,
        };
        self.elections.check(&step);
        self.reads.check(&step, self.replication.committed());
        self.replication.check(&step);
        self.memberships.check(&step);
        *state = State::of(raft);
    }
}

impl Step<'_> {
    /// Returns the term that the member led before the step.
    fn led_term(&self) -> Option<Term> {
        (self.before.leader == Some(self.raft.id())).then_some(self.before.term)
    }

    /// Returns whether the member led the same term before and after the step.
    fn keeps_leading(&self) -> bool {
        self.raft.is_leader() && self.led_term() == Some(self.raft.term())
    }

    /// Returns whether a quorum satisfies a condition. A leader changes its membership at most once
    /// in a step.
    fn has_quorum(&self, condition: impl Fn(MemberId) -> bool) -> bool {
        self.before.membership.has_quorum(&condition)
            || self.raft.log().membership().has_quorum(&condition)
    }
}

impl State {
    fn at_start(raft: &Raft) -> Self {
        Self { commit: raft.log().start().index, ..Self::default() }
    }

    fn of(raft: &Raft) -> Self {
        let index = raft.durable();
        let rolled_back = raft.progress().filter(|(_, progress)| progress.has_lost_entries());
        Self {
            term: raft.term(),
            leader: raft.leader(),
            start: raft.log().start(),
            last: raft.log().last(),
            commit: raft.commit(),
            durable: raft.log().term(index).map(|term| LogId { term, index }),
            membership: Arc::clone(raft.log().membership()),
            rolled_back: rolled_back.map(|(id, _)| id).collect(),
            begun_read: raft.last_read(),
            confirmed_read: raft.confirmed_read().number,
        }
    }
}

/// Returns the receiver and the message of a packet, unless the member only forwards it.
fn own_message<'a>(raft: &Raft, packet: &'a Packet) -> Option<(MemberId, &'a Message)> {
    match &packet.content {
        Content::Raft(message) if packet.from.member == raft.id() => {
            Some((packet.to_member?, message))
        }
        _ => None,
    }
}
