//! Linearizable reads. The audit checks each answer.

use super::SECOND;
use super::cluster::{Cluster, id};
use crate::consensus::leader::MAX_PENDING_READS;
use crate::consensus::message::Body;
use crate::consensus::{ConfirmedRead, ReadNumber};
use crate::id::Index;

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

#[test]
fn a_new_leader_sees_what_was_committed_before() {
    let mut cluster = Cluster::new(3);
    // Only server 1 knows that entry 2 is committed.
    cluster.loses = |body| matches!(body, Body::Heartbeat { commit: Index(2..), .. });
    cluster.propose(1);
    cluster.settle();
    cluster.crash(1);
    // Server 2 leads, and has not committed its first entry yet.
    cluster.loses =
        |body| matches!(body, Body::AppendEntries { entries, .. } if !entries.is_empty());
    cluster.elect(2);
    assert_eq!(cluster.at(2).commit(), Index(1));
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
    for _ in 0..=MAX_PENDING_READS {
        cluster.read(1);
    }
    cluster.heal();
    cluster.pass(SECOND / 5);
    let last_kept = ReadNumber(MAX_PENDING_READS as u64);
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
