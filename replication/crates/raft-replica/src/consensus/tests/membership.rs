//! Changes of the membership, and of the leader.

use super::SECOND;
use super::cluster::{Cluster, id, voters};
use super::steps::request_vote;
use crate::consensus::{Body, Round, VoteKind};
use crate::id::{Index, LogId, Term};
use crate::timestamp::Timestamp;

#[test]
fn a_bootstrap_is_silent_until_it_is_durable() {
    let mut cluster = Cluster::without_members(3, 0);
    cluster.act(1, |server| server.bootstrap(voters(&[1, 2, 3]), Timestamp(0)));
    cluster.read(1);
    cluster.inject(2, 1, 0, request_vote(VoteKind::PreVote, LogId::default()));
    for _ in 0..9 {
        cluster.act(1, |server| server.tick(SECOND));
    }
    assert_eq!(cluster.network, []);
    assert_eq!(cluster.at(1).poll_timeout(), SECOND / 10);
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.at(3).term(), Term(1));
    assert_eq!(cluster.at(3).commit(), Index(1));
}

/// Ongaro found this error in the first description of these changes.
#[test]
fn different_majorities_do_not_commit_two_changes() {
    let mut cluster = Cluster::with_seed(4, 5, 0);
    // Server 1 adds server 5, but no other server learns of it.
    cluster.isolate(&[1]);
    cluster.change(1, &[1, 2, 3, 4, 5]);
    cluster.settle();
    // Server 2 leads, and removes server 1. Server 4 gets none of this.
    cluster.heal();
    cluster.isolate(&[1]);
    cluster.loses = |body| matches!(body, Body::AppendEntries { .. });
    cluster.elect(2);
    assert!(cluster.at(2).is_leader());
    cluster.loses = |_| false;
    cluster.isolate(&[2, 3]);
    cluster.change(2, &[2, 3, 4]);
    cluster.pass(SECOND / 2);
    // Server 1 returns. In its view, servers 1, 4 and 5 are a majority.
    cluster.heal();
    cluster.isolate(&[2, 3]);
    cluster.elect(1);
    cluster.elect(1);
    cluster.heal();
    cluster.pass(3 * SECOND);
}

#[test]
fn a_change_alters_one_voter_leaves_one_and_waits_for_the_change_before() {
    assert!(!Cluster::new(1).change(1, &[]));
    let mut cluster = Cluster::with_seed(3, 5, 0);
    assert!(!cluster.change(1, &[1, 2, 4]));
    assert!(cluster.change(1, &[1, 2, 3, 4]));
    assert!(!cluster.change(1, &[1, 2, 3, 4, 5]));
    cluster.settle();
    assert!(cluster.change(1, &[1, 2, 3, 4, 5]));
}

#[test]
fn a_removed_leader_is_needed_until_the_removal_is_committed() {
    let mut cluster = Cluster::new(2);
    cluster.isolate(&[1]);
    cluster.change(1, &[2]);
    cluster.settle();
    cluster.crash(1);
    cluster.start(1);
    cluster.heal();
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_new_voter_votes_before_it_knows_that_it_may() {
    let mut cluster = Cluster::with_seed(2, 3, 0);
    cluster.cut.insert((id(1), id(3)));
    assert!(cluster.change(1, &[1, 2, 3]));
    cluster.settle();
    cluster.crash(1);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn the_vote_of_an_empty_disk_does_not_count() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[3]);
    cluster.elect(3);
    // Server 2 lost its disk, and answers with a new id.
    let nonce = cluster.at(3).node.nonce;
    let vote = Body::RequestVoteResponse {
        kind: VoteKind::Transfer,
        term: Term(2),
        nonce,
        is_granted: true,
    };
    cluster.inject(22, 3, 2, vote.clone());
    assert!(cluster.at(3).is_candidate());
    cluster.inject(2, 3, 2, vote);
    assert!(cluster.at(3).is_leader());
}

#[test]
fn the_membership_before_the_last_one_is_committed_after_a_restart() {
    let mut cluster = Cluster::new(4);
    assert!(cluster.change(1, &[1, 2, 3]));
    cluster.settle();
    assert_eq!(**cluster.at(1).committed_membership(), voters(&[1, 2, 3]));
    cluster.isolate(&[1]);
    assert!(cluster.change(1, &[1, 2]));
    cluster.settle();
    cluster.crash(1);
    cluster.start(1);
    assert_eq!(**cluster.at(1).committed_membership(), voters(&[1, 2, 3]));
}

#[test]
fn a_transfer_to_a_silent_server_does_not_block_proposals() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    for _ in 0..2 {
        cluster.act(1, |server| server.transfer_leadership(id(3)));
        cluster.pass(SECOND / 4);
    }
    assert!(cluster.at(1).accepts_proposals());
    cluster.act(1, |server| server.transfer_leadership(id(3)));
    assert!(cluster.at(1).accepts_proposals());
}

#[test]
fn a_transfer_that_fails_changes_nothing() {
    let mut cluster = Cluster::new(3);
    cluster.server(3).hangs = true;
    cluster.propose(1);
    cluster.settle();
    cluster.act(1, |server| server.transfer_leadership(id(3)));
    cluster.settle();
    assert_eq!(cluster.propose(1), None, "the successor needs the whole log");
    cluster.pass(SECOND);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.at(1).term(), Term(1));
    assert!(cluster.propose(1).is_some());
}

#[test]
fn requests_for_a_transfer_do_not_go_in_circles() {
    let mut cluster = Cluster::new(3);
    cluster.crash(1);
    // Servers 2 and 3 take each other for the leader.
    let heartbeat =
        Body::Heartbeat { round: Round(1), matched: LogId::default(), commit: Index(0) };
    cluster.inject(3, 2, 2, heartbeat.clone());
    cluster.inject(2, 3, 2, heartbeat);
    cluster.act(2, |server| server.transfer_leadership(id(2)));
    cluster.settle();
}

#[test]
fn a_change_needs_a_quorum_of_the_new_voters() {
    let mut cluster = Cluster::with_seed(3, 4, 0);
    cluster.isolate(&[3, 4]);
    assert!(cluster.change(1, &[1, 2, 3, 4]));
    cluster.pass(SECOND / 5);
    assert_eq!(cluster.progress(1, 2).matched(), Index(2));
    assert_eq!(cluster.at(1).commit(), Index(1));
}
