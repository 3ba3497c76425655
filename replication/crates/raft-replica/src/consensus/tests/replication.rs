//! How the followers get the log, and when entries are committed.

use super::SECOND;
use super::cluster::{Cluster, Envelope, id};
use crate::consensus::message::{Body, Message};
use crate::consensus::{Attempt, Config, Log, Round};
use crate::entry::Payload;
use crate::id::{Index, LogId, Term};
use crate::timestamp::Timestamp;

fn carries_entries(body: &Body) -> bool {
    matches!(body, Body::AppendEntries { entries, .. } if !entries.is_empty())
}

#[test]
fn a_commit_needs_the_disks_of_a_quorum_but_not_that_of_the_leader() {
    for (hanging, isolated, commit) in [(1, &[3][..], 1), (2, &[3], 1), (1, &[], 2)] {
        let mut cluster = Cluster::new(3);
        cluster.isolate(isolated);
        cluster.server(hanging).hangs = true;
        cluster.propose(1);
        cluster.pass(SECOND / 2);
        assert_eq!(
            cluster.at(1).commit(),
            Index(commit),
            "disk {hanging} hangs, without {isolated:?}"
        );
    }
}

/// Between two terms of a leader, another leader may have replaced the entry on the follower.
#[test]
fn responses_of_an_earlier_term_do_not_count() {
    let durable = LogId { term: Term(1), index: Index(1) };
    let append_response = Body::AppendEntriesResponse { received: Index(1), durable };
    let heartbeat_response = Body::HeartbeatResponse { round: Round(1), durable };
    for response in [append_response, heartbeat_response] {
        let mut cluster = Cluster::new(3);
        cluster.loses = Body::is_from_leader;
        cluster.elect(1);
        cluster.inject(2, 1, 1, response.clone());
        assert_eq!(cluster.progress(1, 2).matched(), Index(0), "{response:?}");
        assert_eq!(cluster.progress(1, 2).round(), Round(0), "{response:?}");
        cluster.inject(2, 1, 2, response.clone());
        assert_eq!(cluster.progress(1, 2).matched(), Index(1), "{response:?}");
    }
}

#[test]
fn a_follower_commits_only_what_it_has_compared() {
    let mut cluster = Cluster::with_different_logs();
    cluster.heal();
    cluster.loses = carries_entries;
    cluster.pass(SECOND / 2);
    assert_eq!(cluster.at(1).commit(), Index(1));
}

#[test]
fn a_follower_with_many_other_entries_is_found_in_a_few_messages() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[1]);
    let mut propose_many = |number: u64| {
        for _ in 0..5_000 {
            let command = cluster.command(number);
            cluster.act_quietly(number, |server| server.propose(command, Timestamp(1)));
        }
        cluster.collect(number);
        cluster.settle();
        cluster.elect(number + 1);
    };
    propose_many(1);
    propose_many(2);
    // Server 3 leads. It asks server 1 twice where the logs agree, and then sends entries.
    cluster.heal();
    cluster.act(3, |server| server.tick(Config::default().heartbeat_interval()));
    for _ in 0..5 {
        cluster.deliver_all();
    }
    assert_eq!(cluster.at(1).log().term(Index(2)), Some(Term(2)));
}

#[test]
fn lost_messages_are_repeated() {
    let mut cluster = Cluster::new(3);
    for loses in [carries_entries, |body: &Body| matches!(body, Body::AppendEntriesResponse { .. })]
    {
        cluster.loses = loses;
        let index = cluster.propose(1);
        cluster.pass(SECOND / 2);
        cluster.heal();
        cluster.pass(SECOND);
        let commits = [1, 2, 3].map(|number| Some(cluster.at(number).commit()));
        assert_eq!(commits, [index; 3]);
        assert_eq!(cluster.at(1).term(), Term(1));
    }
}

#[test]
fn a_follower_whose_disk_hangs_gets_a_limited_amount() {
    let mut cluster = Cluster::new(3);
    let small = Config { max_inflight_bytes: 5_000, max_append_bytes: 500, ..Config::default() };
    cluster.act(1, |server| server.node.config = small);
    cluster.server(3).hangs = true;
    for _ in 0..100 {
        cluster.propose(1);
        cluster.pass(SECOND / 50);
    }
    assert_eq!(cluster.at(1).commit(), Index(101));
    let received = cluster.at(3).log().last().index;
    assert!((10..=20).contains(&received.0), "it has received {received} entries");
    cluster.server(3).hangs = false;
    cluster.pass(SECOND);
    assert_eq!(cluster.at(3).commit(), Index(101));
}

#[test]
fn an_entry_that_is_replaced_during_its_write_is_not_acknowledged() {
    let mut cluster = Cluster::new(5);
    // Only server 3 gets entry 2 of server 1, and begins to write it.
    cluster.isolate(&[1, 3]);
    cluster.server(3).hangs = true;
    cluster.propose(1);
    cluster.settle();
    // Server 2 replaces it, and only server 4 writes the new one.
    cluster.heal();
    cluster.isolate(&[1]);
    cluster.loses = carries_entries;
    cluster.elect(2);
    cluster.crash(5);
    cluster.loses = |_| false;
    cluster.pass(SECOND);
    assert!(cluster.at(2).is_leader() && cluster.at(3).log().term(Index(2)) == Some(Term(2)));
    cluster.end_write(3);
    cluster.pass(SECOND / 5);
    assert_eq!(cluster.at(2).commit(), Index(1));
}

#[test]
fn a_late_message_removes_no_entries() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[3]);
    cluster.propose(1);
    let late = cluster.network.clone();
    cluster.propose(1);
    cluster.settle();
    // Servers 1 and 2 committed entry 3. Then entry 2 arrives again.
    cluster.network.extend(late);
    cluster.settle();
    cluster.crash(1);
    cluster.heal();
    cluster.elect(2);
    assert!(cluster.at(2).is_leader() && cluster.at(2).log().term(Index(3)) == Some(Term(1)));
}

#[test]
fn a_snapshot_replaces_the_log_while_it_is_written() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[1]);
    for _ in 0..9 {
        cluster.propose(1);
    }
    cluster.elect(2);
    for _ in 0..3 {
        cluster.propose(2);
    }
    cluster.settle();
    cluster.take_snapshot(2);
    cluster.heal();
    cluster.server(1).hangs = true;
    cluster.pass(SECOND / 2);
    // The writes of its own entries end first, and then the installation.
    while cluster.end_write(1) {}
    cluster.server(1).hangs = false;
    cluster.propose(2);
    cluster.pass(SECOND);
    let one = cluster.at(1);
    let two = cluster.at(2);
    assert_eq!(one.commit(), two.commit());
    assert_eq!(one.log().last(), two.log().last());
}

#[test]
fn a_snapshot_of_a_later_term_ends_the_term() {
    let mut cluster = Cluster::new(3);
    cluster.isolate(&[1]);
    cluster.propose(1);
    cluster.elect(2);
    cluster.settle();
    cluster.take_snapshot(2);
    let snapshot = cluster.server(2).disk.snapshot.clone();
    cluster.receive_snapshot(id(2), 1, snapshot);
    cluster.settle();
    assert_eq!(cluster.at(1).term(), Term(2));
    cluster.crash(1);
    cluster.start(1);
    assert_eq!(cluster.at(1).term(), Term(2));
}

#[test]
fn entries_may_arrive_after_their_commit() {
    let mut cluster = Cluster::new(3);
    let index = cluster.propose(1);
    let is_late = |envelope: &Envelope| envelope.to == id(3);
    let (late, others) = std::mem::take(&mut cluster.network).into_iter().partition(is_late);
    cluster.network = others;
    cluster.settle();
    cluster.loses = |body| matches!(body, Body::AppendEntries { .. });
    cluster.pass(SECOND / 5);
    assert_eq!(Some(cluster.at(1).commit()), index);
    assert_eq!(cluster.at(3).commit(), Index(1));
    assert!(!cluster.at(3).is_caught_up());
    cluster.network = late;
    cluster.settle();
    assert!(cluster.at(3).is_caught_up());
    assert_eq!(Some(cluster.at(3).commit()), index);
}

#[test]
fn a_follower_with_a_full_log_learns_commits_from_a_new_leader() {
    let mut cluster = Cluster::new(5);
    cluster.propose(1);
    cluster.settle();
    cluster.isolate(&[5]);
    cluster.elect(2);
    cluster.heal();
    cluster.loses = |body| matches!(body, Body::AppendEntries { .. });
    cluster.pass(SECOND / 2);
    assert_eq!(cluster.at(5).commit(), Index(2));
}

#[test]
fn a_write_from_before_a_snapshot_does_not_count_after_it() {
    let mut cluster = Cluster::with_different_logs();
    cluster.take_snapshot(2);
    let mut server = cluster.at(1).clone();
    server.propose(Payload::Noop, Timestamp(1));
    let write = server.poll_output().write.unwrap();
    server.install_snapshot(cluster.server(2).disk.snapshot.clone());
    server.handle_written(write.number);
    assert_eq!(server.durable(), Index(3));
    assert_eq!(server.commit(), Index(3));
    assert!(!server.is_leader());
}

#[test]
fn a_late_snapshot_removes_no_entries() {
    let mut cluster = Cluster::new(3);
    cluster.propose(1);
    cluster.settle();
    cluster.take_snapshot(1);
    cluster.propose(1);
    cluster.settle();
    let snapshot = cluster.server(1).disk.snapshot.clone();
    cluster.act(2, |server| server.install_snapshot(snapshot));
    assert_eq!(cluster.at(2).durable(), Index(3));
    assert_eq!(cluster.at(2).leader(), Some(id(1)));
}

#[test]
fn a_follower_that_has_the_last_entry_of_a_snapshot_keeps_its_later_entries() {
    let mut cluster = Cluster::new(3);
    // Server 3 acknowledges entries 2 and 3, but never learns that they are committed.
    cluster.crash(2);
    cluster.loses = |body| matches!(body, Body::Heartbeat { .. });
    cluster.propose(1);
    let last = cluster.propose(1).unwrap();
    cluster.settle();
    let follower = cluster.at(3);
    assert_eq!(follower.commit(), Index(1));
    let entry = follower.log().get(Index(2)).unwrap();
    let snapshot = Log::after(entry.id, entry.time, follower.log().membership().clone());

    assert!(!follower.needs_snapshot(snapshot.start()));
    // The entries may also arrive while the snapshot is being written.
    cluster.act(3, |server| server.install_snapshot(snapshot));
    assert_eq!(cluster.at(3).log().last().index, last);
    assert_eq!(cluster.at(3).durable(), last);
}

#[test]
fn a_new_leader_needs_no_rejection_from_followers_with_its_log() {
    let mut cluster = Cluster::new(3);
    cluster.loses = |body| matches!(body, Body::AppendEntriesRejected { .. });
    cluster.elect(2);
    assert_eq!(cluster.at(2).commit(), Index(2));
}

#[test]
fn a_write_of_replaced_entries_does_not_count_for_the_new_ones() {
    let cluster = Cluster::with_different_logs();
    let mut server = cluster.at(1).clone();
    server.propose(Payload::Noop, Timestamp(1));
    let replaced = server.poll_output().write.unwrap();
    let previous = LogId { term: Term(1), index: Index(1) };
    let entries = cluster.at(2).log().entries_from(Index(2)).cloned().collect();
    let body = Body::AppendEntries { attempt: Attempt(0), previous, entries, commit: Index(1) };
    server.handle_message(id(2), Message { term: Term(2), body });
    assert_eq!(server.poll_output().write.unwrap().entries.len(), 2);
    server.handle_written(replaced.number);
    assert_eq!(server.durable(), Index(1));
}

#[test]
fn a_sent_snapshot_is_no_acknowledgement() {
    let mut cluster = Cluster::with_different_logs();
    cluster.take_snapshot(2);
    cluster.act(2, |server| server.tick(Config::default().heartbeat_interval()));
    assert!(cluster.progress(2, 1).needs_snapshot());
    cluster.act(2, |server| server.handle_snapshot_sent(id(1), server.commit()));
    assert!(!cluster.progress(2, 1).needs_snapshot());
    assert_eq!(cluster.progress(2, 1).matched(), Index(0));
}

#[test]
fn lost_entries_do_not_shrink_the_window() {
    let mut cluster = Cluster::new(3);
    let small = Config { max_inflight_bytes: 5_000, max_append_bytes: 500, ..Config::default() };
    cluster.act(1, |server| server.node.config = small);
    let propose_many = |cluster: &mut Cluster| {
        for _ in 0..30 {
            cluster.propose(1);
        }
        cluster.pass(SECOND / 2);
    };
    cluster.loses = carries_entries;
    propose_many(&mut cluster);
    cluster.heal();
    cluster.pass(SECOND);
    assert_eq!(cluster.at(3).commit(), Index(31));
    cluster.server(3).hangs = true;
    propose_many(&mut cluster);
    let received = cluster.at(3).log().last().index - 31;
    assert!(received >= Index(9), "it has received {received} entries");
}
