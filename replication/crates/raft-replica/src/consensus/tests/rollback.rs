//! Members whose disk was rolled back. In all tests, the audit checks that no honest follower is suspected.

use super::SECOND;
use super::cluster::{Cluster, id};
use crate::consensus::{Body, Log, Raft, ReadNumber};
use crate::id::{Index, LogId, Term};
use crate::timestamp::Timestamp;

/// Returns an idle cluster in which server 3 just lost the acknowledged entry 2.
fn rolled_back() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.propose(1);
    cluster.settle();
    cluster.crash(3);
    cluster.server(3).disk.lose_entry();
    cluster.audit.rolled_back = Some(id(3));
    cluster.start(3);
    cluster
}

#[test]
fn a_rollback_is_detected_after_the_entry_is_compacted() {
    let mut cluster = rolled_back();
    cluster.propose(1);
    cluster.settle();
    cluster.take_snapshot(1);
    cluster.act(1, |server| server.tick(SECOND / 10));
    cluster.settle();
    assert!(cluster.progress(1, 3).has_lost_entries() && !cluster.progress(1, 3).needs_snapshot());
}

#[test]
fn a_rolled_back_follower_counts_for_nothing() {
    let mut cluster = rolled_back();
    cluster.crash(2);
    cluster.read(1);
    cluster.settle();
    assert!(cluster.progress(1, 3).has_lost_entries());
    cluster.propose(1);
    cluster.pass(SECOND * 3 / 4);
    let leader = cluster.at(1);
    assert_eq!(leader.commit(), Index(2));
    assert_eq!(leader.confirmed_read().number, ReadNumber(0));
    assert_eq!(leader.as_leader().unwrap().successor(&leader.node), None);
    assert_eq!(cluster.progress(1, 3).matched(), Index(0));
    assert_eq!(cluster.at(3).log().last().index, Index(1));
    cluster.pass(SECOND / 4);
    assert!(!cluster.at(1).is_leader());
}

#[test]
fn the_request_of_a_rolled_back_follower_completes_no_quorum() {
    let mut cluster = Cluster::new(3);
    let backup = cluster.server(3).disk.clone();
    cluster.propose(1);
    cluster.settle();
    cluster.isolate(&[1]);
    cluster.elect(2);
    assert!(cluster.at(2).commit() > cluster.at(1).commit());

    // Server 3 forgets its vote for server 2, and follows the deposed leader again.
    cluster.crash(3);
    cluster.server(3).disk = backup;
    cluster.audit.rolled_back = Some(id(3));
    cluster.start(3);
    cluster.heal();
    cluster.isolate(&[2]);
    cluster.pass(SECOND / 5);
    assert!(cluster.progress(1, 3).has_lost_entries());
    assert_eq!(cluster.at(3).leader(), Some(id(1)));
    cluster.read(3);
    cluster.settle();
    assert_eq!(cluster.at(3).confirmed_read().number, ReadNumber(0));
}

#[test]
fn a_follower_that_is_rolled_back_to_replaced_entries_commits_none() {
    let mut cluster = Cluster::with_different_logs();
    let backup = cluster.server(1).disk.clone();
    cluster.heal();
    cluster.pass(SECOND);
    cluster.crash(1);
    cluster.server(1).disk = backup;
    cluster.audit.rolled_back = Some(id(1));
    cluster.start(1);
    cluster.pass(SECOND / 10);
    assert!(cluster.progress(2, 1).has_lost_entries());
    cluster.pass(SECOND);
    assert_eq!(cluster.at(1).commit(), Index(0));
}

#[test]
fn a_rolled_back_leader_does_not_win_its_term_again_with_a_late_vote() {
    let mut cluster = Cluster::new(3);
    let backup = cluster.server(3).disk.clone();
    cluster.act(3, Raft::campaign_now);
    cluster.deliver_all();
    cluster.end_write(2);
    let late_vote = cluster.network.pop().unwrap();
    cluster.settle();
    assert_eq!(cluster.at(3).commit(), Index(2));

    cluster.crash(3);
    cluster.server(3).disk = backup;
    cluster.audit.rolled_back = Some(id(3));
    cluster.start(3);
    cluster.elect(3);
    cluster.deliver(late_vote);
    assert!(cluster.at(3).is_candidate());
}

#[test]
fn a_late_rejection_proves_no_rollback() {
    let mut cluster = Cluster::new(2);
    cluster.propose(1);
    let overtaken = std::mem::take(&mut cluster.network);
    cluster.act(1, |server| server.tick(SECOND / 10));
    cluster.deliver_all();
    let late = std::mem::replace(&mut cluster.network, overtaken);
    cluster.settle();
    cluster.network = late;
    cluster.settle();
    assert_eq!(cluster.progress(1, 2).matched(), Index(2));
}

#[test]
fn a_snapshot_that_contradicts_a_former_leader_proves_no_rollback() {
    let mut cluster = Cluster::new(5);
    cluster.loses = |body| matches!(body, Body::AppendEntries { .. });
    cluster.elect(2);
    cluster.heal();
    cluster.isolate(&[2, 3]);
    cluster.propose(2);
    cluster.pass(SECOND / 5);
    // A later leader committed an entry of term 1. Its snapshot does not tell server 3 the later term.
    let membership = cluster.at(3).log().membership().clone();
    let mut follower = cluster.at(3).clone();
    follower.install_snapshot(Log::after(
        LogId { term: Term(1), index: Index(2) },
        Timestamp(0),
        membership,
    ));
    let mut leader = cluster.at(2).clone();
    leader.tick(SECOND / 10);
    let (_, heartbeat) =
        leader.poll_output().messages.into_iter().rfind(|(to, _)| *to == id(3)).unwrap();
    follower.handle_message(id(2), heartbeat);
    let (_, response) = follower.poll_output().messages.remove(0);
    assert!(matches!(response.body, Body::HeartbeatRejected { .. }));
    cluster.inject(3, 2, response.term.0, response.body);
    assert!(!cluster.progress(2, 3).has_lost_entries());
}
