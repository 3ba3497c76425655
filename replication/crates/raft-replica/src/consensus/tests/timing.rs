//! Disks that hang, campaigns that overlap, and messages that are lost.

use super::SECOND;
use super::cluster::{Cluster, Envelope, id};
use super::steps::request_vote;
use crate::consensus::timer::ElectionTimer;
use crate::consensus::{Body, VoteKind};
use crate::id::{Index, Term};

#[test]
fn a_fast_candidate_wins_with_a_slow_voter() {
    let mut cluster = Cluster::new(3);
    cluster.crash(1);
    cluster.server(3).hangs = true;
    cluster.elect(2);
    cluster.pass(9 * SECOND);
    cluster.server(3).hangs = false;
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
    assert_eq!(cluster.at(2).term(), Term(2));
}

#[test]
fn the_election_timeout_begins_when_the_own_vote_is_durable() {
    let mut cluster = Cluster::new(2);
    for number in 1..=2 {
        cluster.server(number).hangs = true;
    }
    cluster.elect(2);
    cluster.pass(2 * SECOND);
    cluster.end_write(2);
    assert!(cluster.at(2).poll_timeout() >= SECOND / 2);
}

#[test]
fn a_transfer_waits_for_a_disk_as_slow_as_that_of_the_leader() {
    let mut cluster = Cluster::new(2);
    for number in 1..=2 {
        cluster.server(number).hangs = true;
    }
    cluster.propose(1);
    cluster.pass(2 * SECOND);
    cluster.end_write(1);
    cluster.act(1, |server| server.transfer_leadership(id(2)));
    cluster.pass(4 * SECOND);
    for number in 1..=2 {
        cluster.server(number).hangs = false;
    }
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn simultaneous_campaigns_do_not_split_the_vote() {
    let mut cluster = Cluster::new(3);
    cluster.crash(1);
    cluster.tick(SECOND);
    assert_eq!(cluster.leader(), Some(3));
    assert_eq!(cluster.at(3).term(), Term(2));
}

#[test]
fn a_member_that_cannot_write_its_vote_campaigns_no_more() {
    let mut cluster = Cluster::new(5);
    cluster.crash(1);
    cluster.server(5).hangs = true;
    cluster.elect(5);
    cluster.act(5, |server| server.tick(SECOND));
    assert_eq!(cluster.network, []);
    cluster.pass(2 * SECOND);
    assert!(cluster.leader().is_some());
}

#[test]
fn a_member_grants_no_pre_vote_while_its_vote_is_written_or_its_disk_stalls() {
    let grants = |cluster: &mut Cluster| {
        cluster.act(3, |server| server.handle_peer_down(id(1)));
        let term = cluster.at(3).term();
        let last = cluster.at(3).log().last();
        cluster.network.clear();
        cluster.inject(2, 3, term.0, request_vote(VoteKind::PreVote, last));
        matches!(
            cluster.network[0].body(),
            Some(Body::RequestVoteResponse { is_granted: true, .. })
        )
    };
    let mut cluster = Cluster::new(3);
    cluster.server(3).hangs = true;
    cluster.propose(1);
    cluster.settle();
    assert!(grants(&mut cluster.clone()));
    let mut stalled = cluster.clone();
    stalled.pass(SECOND);
    assert!(!grants(&mut stalled));
    cluster.elect(3);
    assert!(!grants(&mut cluster));
}

#[test]
fn a_refused_pre_vote_is_repeated_soon() {
    let mut cluster = Cluster::new(3);
    cluster.act(2, |server| server.tick(SECOND));
    assert!(cluster.at(2).poll_timeout() >= SECOND / 2);
    cluster.settle();
    assert!(cluster.at(2).is_candidate() && cluster.at(2).poll_timeout() <= SECOND / 8);
}

#[test]
fn a_leader_whose_disk_hangs_stays_if_no_quorum_is_ahead() {
    let mut cluster = Cluster::new(3);
    cluster.crash(3);
    cluster.server(1).hangs = true;
    cluster.propose(1);
    cluster.pass(5 * SECOND);
    assert!(cluster.at(1).accepts_proposals());
    assert_eq!(cluster.at(1).disk_stalled_for(), 5 * SECOND);
}

#[test]
fn a_leader_with_the_only_slow_disk_refuses_proposals_and_then_transfers_leadership() {
    let mut cluster = Cluster::new(3);
    cluster.server(1).hangs = true;
    for tenths in 0..10 {
        assert_eq!(cluster.propose(1).is_some(), tenths < 9);
        cluster.pass(SECOND / 10);
    }
    assert!(matches!(cluster.leader(), Some(2 | 3)));
}

#[test]
fn failed_elections_back_off_until_there_is_a_leader() {
    let longest = |timer: &mut ElectionTimer| {
        let draw = |_| {
            timer.reset();
            timer.remaining().as_secs() + 1
        };
        (0..100).map(draw).max().unwrap()
    };
    let mut timer = ElectionTimer::new(SECOND, 0);
    for seconds in [2, 3, 5, 9, 9] {
        timer.handle_new_term();
        assert_eq!(longest(&mut timer), seconds);
    }
    timer.handle_leader();
    assert_eq!(longest(&mut timer), 2);
}

#[test]
fn one_loss_causes_one_retransmission() {
    let mut cluster = Cluster::new(2);
    for _ in 0..10 {
        cluster.propose(1);
    }
    cluster.network.remove(0);
    // The follower rejects nine messages, and the leader gets these rejections.
    for _ in 0..2 {
        cluster.deliver_all();
    }
    assert_eq!(cluster.network.len(), 1);
    cluster.settle();
    assert_eq!(cluster.at(1).commit(), Index(11));
}

#[test]
fn an_unreachable_follower_gets_one_probe_per_heartbeat_interval() {
    let mut cluster = Cluster::new(2);
    cluster.propose(1);
    for _ in 0..5 {
        cluster.network.clear();
        cluster.act(1, |server| server.handle_loss(id(2)));
        cluster.propose(1);
        assert_eq!(cluster.network.len(), 0);
        assert_eq!(cluster.at(1).poll_timeout(), SECOND / 10);
        cluster.act(1, |server| server.tick(SECOND / 10));
        let sent: Vec<_> = cluster.network.iter().filter_map(Envelope::body).collect();
        assert!(matches!(sent[..], [Body::AppendEntries { entries, .. }, _] if entries.is_empty()));
    }
    // The first probe that arrives resumes the replication.
    cluster.settle();
    assert_eq!(cluster.at(1).commit(), Index(7));
}
