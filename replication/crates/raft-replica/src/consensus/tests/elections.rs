//! Who leads, and when.

use super::SECOND;
use super::cluster::{Cluster, id, voters};
use super::steps::request_vote;
use crate::consensus::message::{Body, VoteKind};
use crate::consensus::{Attempt, Config, Log, Raft};
use crate::entry::HardState;
use crate::id::{Index, LogId, Term};
use crate::membership::Suffrage;
use crate::timestamp::Timestamp;

#[test]
fn a_short_new_log_beats_a_long_old_one() {
    let mut cluster = Cluster::with_different_logs();
    // Server 3 has fewer entries than server 1, and one of them is committed.
    cluster.crash(2);
    cluster.heal();
    cluster.elect(1);
    cluster.elect(1);
    assert_eq!(cluster.leader(), None);
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_leader_that_forgets_its_term_does_not_lead_it_again() {
    let mut cluster = Cluster::new(3);
    cluster.act(1, |server| server.transfer_leadership(id(2)));
    let request = cluster.network.clone();
    cluster.server(2).hangs = true;
    cluster.deliver_all();
    // The others will vote for server 2. If it leads then, only server 1 gets its entries.
    cluster.cut.insert((id(2), id(3)));
    cluster.settle();
    cluster.propose(2);
    cluster.settle();
    cluster.crash(2);
    cluster.server(2).hangs = false;
    cluster.start(2);
    // The request of the former leader arrives again.
    cluster.heal();
    cluster.network.extend(request);
    cluster.settle();
    cluster.propose(2);
    cluster.settle();
}

#[test]
fn a_candidate_that_forgets_entries_does_not_keep_the_votes_for_them() {
    let mut cluster = Cluster::new(5);
    cluster.isolate(&[4, 5]);
    cluster.server(3).hangs = true;
    let index = cluster.propose(1).unwrap();
    cluster.settle();
    // The entry is not yet durable on server 3 when it asks server 2 for its vote.
    cluster.heal();
    cluster.isolate(&[2, 3]);
    cluster.elect(3);
    cluster.crash(3);
    cluster.server(3).hangs = false;
    cluster.isolate(&[5]);
    cluster.pass(SECOND / 4);
    assert_eq!(cluster.at(1).commit(), index);
    cluster.heal();
    cluster.start(3);
    cluster.elect(3);
    assert!(!cluster.at(3).is_leader());
}

#[test]
fn a_server_that_misses_the_leader_does_not_unseat_it() {
    let mut cluster = Cluster::new(3);
    cluster.cut.insert((id(1), id(3)));
    cluster.pass(5 * SECOND);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.at(2).term(), Term(1));
}

#[test]
fn a_leader_without_a_majority_steps_down() {
    let mut cluster = Cluster::new(5);
    cluster.isolate(&[1, 2]);
    cluster.pass(2 * SECOND);
    assert!(!cluster.at(1).is_leader());
}

#[test]
fn a_candidate_with_an_old_term_catches_up() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[3]);
    for _ in 0..9 {
        cluster.elect(3);
    }
    assert_eq!(cluster.at(3).term(), Term(10));
    cluster.propose(1);
    cluster.settle();
    cluster.crash(1);
    cluster.heal();
    // Server 3 is in the latest term, and server 2 stores a committed entry.
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_server_with_a_late_term_ends_that_of_the_leader() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[3]);
    cluster.elect(3);
    cluster.heal();
    cluster.pass(3 * SECOND);
    assert!(cluster.leader().is_some());
    let terms = [1, 2, 3].map(|number| cluster.at(number).term());
    assert_eq!(terms, [terms[0]; 3]);
}

#[test]
fn a_rival_that_cannot_win_does_not_prevent_an_election() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    cluster.crash(1);
    cluster.start(1);
    let request = request_vote(VoteKind::PreVote, cluster.at(2).log().last());
    for _ in 0..4 {
        assert_eq!(cluster.leader(), None);
        cluster.act(2, |server| server.tick(server.poll_timeout()));
        cluster.inject(3, 2, 1, request.clone());
        cluster.settle();
    }
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn earlier_votes_pre_votes_and_the_votes_of_learners_elect_nobody() {
    let mut cluster = Cluster::with_seed(3, 4, 0);
    let mut membership = voters(&[1, 2, 3, 4]);
    membership.members.get_mut(&id(4)).unwrap().suffrage = Suffrage::Learner;
    cluster.act(1, |server| server.change_membership(membership, Timestamp(1)));
    cluster.pass(SECOND / 5);
    cluster.isolate(&[3]);
    cluster.elect(3);
    cluster.elect(3);
    let nonce = cluster.at(3).nonce();
    let vote = |kind, term| Body::RequestVoteResponse { kind, term, nonce, is_granted: true };
    let cases = [(2, VoteKind::Transfer, 2), (2, VoteKind::PreVote, 3), (4, VoteKind::Transfer, 3)];
    for (voter, kind, term) in cases {
        cluster.inject(voter, 3, term, vote(kind, Term(term)));
        assert!(cluster.at(3).is_candidate(), "{kind:?} of server {voter} in term {term}");
    }
    cluster.inject(2, 3, 3, vote(VoteKind::Transfer, Term(3)));
    assert!(cluster.at(3).is_leader());
}

#[test]
fn a_member_does_not_follow_the_leader_of_an_earlier_term() {
    let mut cluster = Cluster::with_different_logs();
    cluster.crash(3);
    cluster.start(3);
    let previous = LogId { term: Term(1), index: Index(1) };
    let entries = cluster.at(1).log().entries_from(Index(2)).cloned().collect();
    cluster.inject(
        1,
        3,
        1,
        Body::AppendEntries { attempt: Attempt(0), previous, entries, commit: Index(1) },
    );
    assert_eq!(cluster.at(3).leader(), None);
    assert_eq!(cluster.at(3).log().last(), cluster.at(2).log().last());
}

#[test]
fn a_snapshot_ends_a_campaign_for_the_log_that_it_replaces() {
    let mut cluster = Cluster::with_different_logs();
    cluster.take_snapshot(2);
    let mut server = cluster.at(1).clone();
    server.campaign_now();
    assert!(server.is_candidate());
    server.install_snapshot(cluster.server(2).disk.snapshot.clone());
    assert!(!server.is_candidate());
}

#[test]
fn a_process_starts_in_the_term_of_its_snapshot_if_that_is_later() {
    let log = Log::after(
        LogId { term: Term(2), index: Index(3) },
        Timestamp(0),
        voters(&[1, 2, 3]).into(),
    );
    let state = HardState { term: Term(1), vote: Some(id(1)) };
    assert_eq!(Raft::new(id(1), Config::default(), state, log, 0).term(), Term(2));
}
