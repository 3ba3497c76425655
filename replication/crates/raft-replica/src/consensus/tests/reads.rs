//! Linearizable reads. The audit checks each answer.

use super::SECOND;
use super::cluster::{Cluster, id, voters};
use crate::consensus::message::Body;
use crate::consensus::{ConfirmedRead, ReadNumber};
use crate::id::Index;
use crate::membership::Suffrage;
use crate::timestamp::Timestamp;

/// Reads on a server, and returns whether there is an answer.
fn reads(cluster: &mut Cluster, number: u64) -> bool {
    let read = cluster.read(number);
    cluster.settle();
    read <= Some(cluster.at(number).confirmed_read().number)
}

#[test]
fn a_late_confirmation_answers_no_later_read() {
    let mut cluster = Cluster::new(3);
    cluster.read(1);
    // The followers answer, but the answers are late.
    cluster.deliver_all();
    let answers = std::mem::take(&mut cluster.network);
    cluster.isolate(&[1]);
    cluster.elect(2);
    cluster.propose(2);
    cluster.settle();
    let read = cluster.read(1);
    cluster.network.extend(answers);
    cluster.settle();
    assert!(read > Some(cluster.at(1).confirmed_read().number));
}

/// Returns a cluster whose new leader, server 2, does not know that entry 2 is committed.
fn with_uninformed_leader() -> Cluster {
    let mut cluster = Cluster::new(3);
    // Only server 1 knows that entry 2 is committed.
    cluster.loses = |body| matches!(body, Body::Heartbeat { commit: Index(2..), .. });
    cluster.propose(1);
    cluster.settle();
    cluster.crash(1);
    // Server 2 leads, but its first entry is not committed yet.
    cluster.loses =
        |body| matches!(body, Body::AppendEntries { entries, .. } if !entries.is_empty());
    cluster.elect(2);
    assert_eq!(cluster.at(2).commit(), Index(1));
    cluster
}

#[test]
fn a_new_leader_sees_what_was_committed_before() {
    let mut cluster = with_uninformed_leader();
    assert!(!reads(&mut cluster, 2));
    cluster.loses = |_| false;
    cluster.pass(SECOND);
    assert!(reads(&mut cluster, 2));
}

#[test]
fn lost_requests_and_answers_are_repeated() {
    let mut cluster = Cluster::new(3);
    for loses in [
        |body: &Body| matches!(body, Body::ReadIndex { .. }),
        |body: &Body| matches!(body, Body::ReadIndexResponse { .. }),
    ] {
        cluster.loses = loses;
        let read = cluster.read(2);
        cluster.settle();
        assert!(read > Some(cluster.at(2).confirmed_read().number));
        cluster.heal();
        cluster.pass(SECOND);
        assert!(read <= Some(cluster.at(2).confirmed_read().number));
    }
}

#[test]
fn a_new_leader_gets_the_open_requests_at_once() {
    let mut cluster = Cluster::new(3);
    cluster.crash(1);
    let reads = [2, 3].map(|number| cluster.read(number));
    cluster.elect(2);
    assert_eq!([2, 3].map(|number| Some(cluster.at(number).confirmed_read().number)), reads);
}

#[test]
fn the_answer_to_an_earlier_process_does_not_count() {
    let mut cluster = Cluster::new(3);
    cluster.loses = |body| matches!(body, Body::ReadIndexResponse { .. });
    cluster.read(2);
    cluster.settle();
    cluster.heal();
    cluster.read(2);
    let request = cluster.network.clone();
    cluster.settle();
    cluster.crash(2);
    cluster.start(2);
    cluster.cut.insert((id(2), id(1)));
    cluster.read(2);
    let read = cluster.read(2);
    cluster.network.extend(request);
    cluster.settle();
    assert!(read > Some(cluster.at(2).confirmed_read().number));
}

#[test]
fn a_leader_keeps_a_limited_number_of_reads() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[1]);
    let limit = crate::consensus::Config::default().max_pending_reads;
    for _ in 0..=limit {
        cluster.read(1);
    }
    cluster.heal();
    cluster.pass(SECOND / 5);
    let last_kept = ReadNumber(limit as u64);
    assert_eq!(
        cluster.at(1).confirmed_read(),
        ConfirmedRead { number: last_kept, index: Index(1) }
    );
    cluster.pass(SECOND / 2);
    assert_eq!(
        cluster.at(1).confirmed_read(),
        ConfirmedRead { number: last_kept.next(), index: Index(1) }
    );
}

/// Loses all heartbeats, so that no round can confirm a read.
fn lose_heartbeats(cluster: &mut Cluster) {
    cluster.loses = |body| matches!(body, Body::Heartbeat { .. });
}

#[test]
fn a_request_that_completes_a_quorum_needs_no_round() {
    for size in 2..=5 {
        let mut cluster = Cluster::new(size);
        lose_heartbeats(&mut cluster);
        assert_eq!(reads(&mut cluster, 2), size <= 3, "{size} voters");
        assert!(!reads(&mut cluster, 1), "{size} voters");
    }
}

#[test]
fn a_request_that_completes_a_quorum_gets_the_entries_that_were_held_back() {
    let mut cluster = Cluster::new(3);
    // The leader learns how long a commit takes. Then it serves only the first follower at once.
    for _ in 0..10 {
        cluster.propose(1);
        cluster.tick(SECOND / 1_000);
    }
    let index = cluster.propose(1).unwrap();
    cluster.settle();
    assert_eq!(cluster.at(1).commit(), index);
    assert!(cluster.at(3).log().last().index < index);

    let number = cluster.read(3).unwrap();
    cluster.deliver_all();
    cluster.deliver_all();
    assert_eq!(cluster.at(3).confirmed_read(), ConfirmedRead { number, index });
    assert_eq!(cluster.at(3).commit(), index);
}

#[test]
fn a_new_leader_answers_no_follower_before_its_first_commit() {
    let mut cluster = with_uninformed_leader();
    cluster.pass(SECOND / 5);
    assert_eq!(cluster.at(3).leader(), Some(id(2)));
    assert!(!reads(&mut cluster, 3));
    cluster.heal();
    cluster.pass(SECOND / 5);
    assert_eq!(cluster.at(3).confirmed_read().number, ReadNumber(1));
}

#[test]
fn a_learner_completes_no_quorum() {
    let mut cluster = Cluster::with_seed(3, 4, 0);
    let mut membership = voters(&[1, 2, 3, 4]);
    membership.members.get_mut(&id(4)).unwrap().suffrage = Suffrage::Learner;
    cluster.act(1, |server| server.change_membership(membership, Timestamp(1)));
    cluster.pass(SECOND / 5);
    assert!(reads(&mut cluster, 4));

    cluster.isolate(&[1, 4]);
    cluster.elect(2);
    assert!(cluster.at(2).commit() > cluster.at(1).commit());
    assert!(!reads(&mut cluster, 4));
}

#[test]
fn the_quorum_for_a_request_is_one_of_the_latest_membership() {
    // Servers 1 and 2 are a quorum of the committed membership, but not of the next one.
    for next in [&[1, 2, 3, 4][..], &[2, 3]] {
        let mut cluster = Cluster::with_seed(3, 4, 0);
        cluster.loses = |body| matches!(body, Body::Heartbeat { .. } | Body::AppendEntries { .. });
        assert!(cluster.change(1, next));
        assert!(!reads(&mut cluster, 2), "{next:?}");
    }
}

#[test]
fn a_request_of_an_earlier_term_gets_no_answer() {
    let mut cluster = Cluster::new(3);
    cluster.read(3);
    let request = cluster.network.pop().unwrap();
    cluster.isolate(&[3]);
    cluster.elect(1);
    assert!(cluster.at(1).is_caught_up());
    cluster.heal();
    cluster.deliver(request);
    cluster.collect(1);
    assert_eq!(cluster.network, []);
}

#[test]
fn an_old_request_confirms_only_the_reads_before_it() {
    let mut cluster = Cluster::new(3);
    let early = cluster.read(3).unwrap();
    let request = cluster.network.pop().unwrap();
    // After its request, server 3 helps to replace the leader.
    cluster.isolate(&[1]);
    cluster.loses = |body| matches!(body, Body::ReadIndex { .. });
    cluster.elect(2);
    assert!(cluster.at(2).commit() > cluster.at(1).commit());
    cluster.read(3);
    cluster.read(1);

    // The deposed leader gets the request twice.
    cluster.heal();
    cluster.loses = |body| !matches!(body, Body::ReadIndexResponse { .. });
    cluster.network = vec![request.clone(), request];
    cluster.settle();
    assert_eq!(cluster.at(3).confirmed_read(), ConfirmedRead { number: early, index: Index(1) });
    assert_eq!(cluster.at(1).confirmed_read().number, ReadNumber(0));
}
