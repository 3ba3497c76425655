//! Messages that no correct member sends.

use std::sync::Arc;

use fastrand::Rng;

use super::SECOND;
use super::cluster::{Cluster, id, voters};
use super::steps::request_vote;
use crate::consensus::message::{MAX_TERM_STEP, ReadId};
use crate::consensus::{Attempt, Body, Message, Raft, ReadNumber, Round, VoteKind};
use crate::entry::{LogEntry, Payload};
use crate::id::{Index, LogId, Term};
use crate::timestamp::Timestamp;

fn at(term: u64, index: u64) -> LogId {
    LogId { term: Term(term), index: Index(index) }
}

fn append(previous: LogId, ids: &[LogId], payload: &Payload) -> Body {
    let entry = |&id| LogEntry { id, time: Timestamp(0), payload: payload.clone() };
    let entries = ids.iter().map(entry).collect();
    Body::AppendEntries { attempt: Attempt(0), previous, entries, commit: Index(0) }
}

#[test]
fn invalid_messages_change_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    // The leader appends entry 3, but does not send it.
    for number in 2..=3 {
        cluster.act(1, |server| server.handle_loss(id(number)));
    }
    cluster.propose(1);
    cluster.settle();
    let last = at(2, 2);
    let noop = &Payload::Noop;
    for (from, to, term, body) in [
        (1, 2, u64::MAX, Body::TimeoutNow),
        (1, 2, 3 + MAX_TERM_STEP, Body::TimeoutNow),
        (9, 2, 3, Body::StaleTerm),
        (2, 2, 3, Body::StaleTerm),
        (1, 2, 2, append(last, &[at(2, 4)], noop)),
        (1, 2, 2, append(last, &[at(1, 3)], noop)),
        (1, 2, 2, append(last, &[at(3, 3)], noop)),
        (1, 2, 2, append(at(1, 1), &[at(1, 2)], noop)),
        (1, 2, 2, append(at(2, u64::MAX), &[at(2, 0)], noop)),
        (1, 2, 2, append(last, &[at(2, 3)], &Payload::Membership(Arc::default()))),
        (3, 2, 2, append(last, &[at(2, 3)], noop)),
        (3, 1, 2, append(last, &[at(2, 3)], noop)),
        (3, 2, 3, request_vote(VoteKind::Transfer, at(4, 9))),
        (2, 1, 2, Body::AppendEntriesResponse { received: Index(3), durable: at(2, 3) }),
        (2, 1, 2, Body::AppendEntriesResponse { received: Index(2), durable: at(2, 3) }),
        (2, 1, 2, Body::AppendEntriesResponse { received: Index(2), durable: at(1, 2) }),
        (2, 1, 2, Body::HeartbeatResponse { round: Round(2), durable: last }),
        (2, 1, 2, Body::HeartbeatRejected { missing: Index(3), start: at(0, 0) }),
        (2, 1, 2, Body::TransferLeader { to: id(9) }),
    ] {
        let before = cluster.at(to);
        let mut after = cluster.at(to).clone();
        after.handle_message(id(from), Message { term: Term(term), body: body.clone() });
        assert_eq!(after.node, before.node, "{body:?}");
        assert_eq!(after.role, before.role, "{body:?}");
    }
}

#[test]
fn members_whose_terms_are_far_apart_find_together() {
    let mut cluster = Cluster::new(3);
    for number in [2, 2, 3, 3, 3, 3] {
        cluster.inject(1, number, cluster.at(number).term().0 + MAX_TERM_STEP, Body::StaleTerm);
    }
    cluster.pass(20 * SECOND);
    for server in [1, 2, 3].map(|number| cluster.at(number)) {
        assert!(server.is_caught_up() && server.term() > Term(4 * MAX_TERM_STEP));
    }
}

#[test]
fn repeated_messages_do_not_pile_up_behind_a_hanging_disk() {
    let mut cluster = Cluster::new(3);
    for _ in 0..9 {
        cluster.inject(3, 2, 2, request_vote(VoteKind::Transfer, at(1, 1)));
        cluster.inject(3, 2, 2, append(at(1, 1), &[at(2, 2)], &Payload::Noop));
    }
    assert_eq!(cluster.server(2).disk.jobs.len(), 2);
}

/// Returns a number that is usually close to a real one, and sometimes extreme.
fn near(random: &mut Rng, real: u64) -> u64 {
    match random.u8(..20) {
        0 => u64::MAX >> random.u32(..3),
        1 => random.u64(..),
        2..5 => random.u64(..=real),
        5..8 => real.wrapping_add(1),
        _ => real,
    }
}

fn random_message(random: &mut Rng, to: &Raft) -> Message {
    let term = near(random, to.term().0);
    let index = near(random, to.log().last().index.0);
    let entry = at(near(random, to.log().term(Index(index)).map_or(term, |term| term.0)), index);
    let count = near(random, 1);
    let commit = near(random, to.commit().0);
    let kind = random.choice([VoteKind::PreVote, VoteKind::Vote, VoteKind::Transfer]).unwrap();
    let nonce = to.node.nonce;
    let read = ReadId { nonce, number: ReadNumber(count) };
    let body = match random.u8(..16) {
        0 => request_vote(kind, entry),
        1 => Body::RequestVoteResponse { kind, term: Term(term), nonce, is_granted: random.bool() },
        2 => Body::AppendEntriesResponse { received: Index(near(random, index)), durable: entry },
        3 => Body::AppendEntriesRejected { attempt: Attempt(count), hint: entry },
        4 => Body::Heartbeat { round: Round(count), matched: entry, commit: Index(commit) },
        5 => Body::HeartbeatResponse { round: Round(count), durable: entry },
        6 => Body::HeartbeatRejected { missing: Index(commit), start: entry },
        7 => Body::StaleTerm,
        8 => Body::ReadIndex { id: read },
        9 => Body::ReadIndexResponse { id: read, index: Index(index) },
        10 => Body::TransferLeader { to: id(count) },
        11 => Body::TimeoutNow,
        choice => {
            let ids =
                [1, 2].map(|step| at(near(random, term), near(random, index.wrapping_add(step))));
            let change = Payload::Membership(voters(&[1, 2, 3][random.usize(..=3)..]).into());
            let payload = if choice == 12 { change } else { Payload::Noop };
            append(entry, &ids[..random.usize(..=2)], &payload)
        }
    };
    Message { term: Term(term), body }
}

#[test]
fn random_messages_leave_a_member_consistent() {
    let cluster = Cluster::with_different_logs();
    for seed in 0..3_000 {
        let mut random = Rng::with_seed(seed);
        let mut raft = cluster.at(1 + seed % 3).clone();
        for _ in 0..50 {
            let term = raft.term();
            let commit = raft.commit();
            raft.handle_message(id(random.u64(1..=4)), random_message(&mut random, &raft));
            assert!((term..=term + MAX_TERM_STEP + 1).contains(&raft.term()), "seed {seed}");
            raft.tick(SECOND / random.u32(1..100));
            raft.compact(Index(random.u64(..9)), 0);
            if let Some(write) = raft.poll_output().write.filter(|_| random.bool()) {
                raft.handle_written(write.number);
            }
            let last = raft.log().last();
            assert!((commit..=last.index).contains(&raft.commit()), "seed {seed}");
            assert!(raft.durable() <= last.index && last.term <= raft.term(), "seed {seed}");
            assert!(
                raft.log().entries_from(Index(0)).is_sorted_by_key(|entry| entry.id),
                "seed {seed}"
            );
        }
    }
}

/// Members trust each other, so this test forges no entries and no reports of a rollback.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_cluster_recovers_from_random_messages() {
    for seed in 0..200 {
        let mut random = Rng::with_seed(seed);
        let mut cluster = Cluster::with_seed(3, 3, seed);
        for _ in 0..30 {
            let to = random.u64(1..=3);
            let Message { term, body } = random_message(&mut random, cluster.at(to));
            if !matches!(body, Body::AppendEntries { .. } | Body::HeartbeatRejected { .. }) {
                cluster.inject(random.u64(1..=4), to, term.0, body);
            }
        }
        cluster.network.clear();
        for _ in 0..200 {
            cluster.tick(SECOND / 10);
        }
        let index = cluster.leader().and_then(|leader| cluster.propose(leader));
        cluster.settle();
        assert_eq!(index, Some(cluster.audit.committed()), "seed {seed}");
    }
}
