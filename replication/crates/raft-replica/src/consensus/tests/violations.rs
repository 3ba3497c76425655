//! Messages that show a violation of Raft's safety, and similar ones that do not.

use super::cluster::{Cluster, id};
use crate::consensus::{Attempt, Body, Log, Message, Raft, Round, Violation};
use crate::entry::{LogEntry, Payload};
use crate::id::{Index, LogId, Term};
use crate::timestamp::Timestamp;

/// The entry with which a leader of term 2 would replace entry 2 of term 1.
const RIVAL: LogId = LogId { term: Term(2), index: Index(2) };

/// Returns each kind of message in which a leader names [`RIVAL`].
fn messages_with_rival() -> [Body; 3] {
    let attempt = Attempt(0);
    let first = LogId { term: Term(1), index: Index(1) };
    let entry = LogEntry { id: RIVAL, time: Timestamp(0), payload: Payload::Noop };
    [
        Body::AppendEntries { attempt, previous: first, entries: vec![entry], commit: Index(0) },
        Body::AppendEntries { attempt, previous: RIVAL, entries: Vec::new(), commit: Index(0) },
        Body::Heartbeat { round: Round(1), matched: RIVAL, commit: Index(0) },
    ]
}

/// Passes a message of server 3 to a member, and returns its report.
fn receive(raft: &mut Raft, term: u64, body: Body) -> Option<Violation> {
    raft.handle_message(id(3), Message { term: Term(term), body });
    raft.poll_output().violation
}

#[test]
fn leader_and_follower_report_a_second_leader() {
    let cluster = Cluster::new(3);
    for number in [1, 2] {
        let mut raft = cluster.at(number).clone();
        let expected = Violation::TwoLeaders { term: Term(1), first: id(1), second: id(3) };
        assert_eq!(receive(&mut raft, 1, Body::TimeoutNow), Some(expected));
        assert_eq!(raft.leader(), Some(id(1)));
        assert_eq!(raft.poll_output().violation, None);
    }
}

#[test]
fn a_member_reports_a_leader_that_contradicts_its_commit() {
    let mut cluster = Cluster::new(3);
    cluster.propose(1);
    cluster.settle();
    for body in messages_with_rival() {
        let mut raft = cluster.at(1).clone();
        let expected =
            Violation::ContradictedCommit { term: Term(2), leader: id(3), index: Index(2) };
        assert_eq!(receive(&mut raft, 2, body), Some(expected));
        assert_eq!(raft.log(), cluster.at(1).log());
    }
}

/// A leader of term 3 may have committed entry 2 of term 1, and sent the snapshot.
#[test]
fn a_deposed_leader_may_contradict_a_snapshot() {
    let cluster = Cluster::new(3);
    let membership = cluster.at(2).log().membership();
    let snapshot =
        Log::after(LogId { term: Term(1), index: Index(2) }, Timestamp(0), membership.clone());
    for body in messages_with_rival() {
        let mut raft = cluster.at(2).clone();
        raft.install_snapshot(snapshot.clone());
        assert_eq!(receive(&mut raft, 2, body), None);
        assert_eq!(raft.log(), &snapshot);
    }
}
