//! Several faults that meet at an unlucky moment.

use std::time::Duration;

use raft_cluster::Pid;

use super::scenarios::{
    FOUR, ONE, THREE, TWO, isolate, journal, lose_last_batches, problem, seconds, write,
};
use super::snapshots::cluster;
use crate::membership::DiskId;
use crate::status::Problem;
use crate::storage::{File, Files, Inspection};
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

const FIVE: Pid = Pid::new(5);

fn command(id: u64, size: usize) -> Vec<u8> {
    let mut command = id.to_le_bytes().to_vec();
    command.resize(size, 0);
    command
}

#[test]
fn reads_do_not_wait_for_an_entry_that_was_never_committed() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    cluster.kill(TWO);
    cluster.kill(THREE);
    (100..200).for_each(|id| _ = cluster.propose(ONE, command(id, 8)));
    cluster.run(seconds(1));
    cluster.kill(ONE);
    cluster.start(ONE);
    cluster.start(TWO);
    cluster.begin_read(ONE);
    // Server 1 wins with its long log, and only its first heartbeat arrives.
    assert!(cluster.run_until(seconds(10), |cluster| cluster.leader() == Some(ONE)));
    cluster.cut(ONE, TWO);
    cluster.run(Duration::from_millis(10));
    isolate(&mut cluster, ONE);
    cluster.start(THREE);
    write(&mut cluster, TWO, 2..3);
    cluster.repair();
    write(&mut cluster, ONE, 3..4);
    assert_eq!(cluster.read(TWO, |journal| journal.0.len()), Some(3));
    assert_eq!(cluster.read(ONE, |journal| journal.0.len()), Some(3), "{cluster:#?}");
}

/// Server 1 writes `diverged` entries that nobody else gets, and its disk has no room for the next one. Then it
/// gets a snapshot up to entry 4.
fn install_behind_a_delayed_write(diverged: u64) -> Cluster<Journal> {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    isolate(&mut cluster, ONE);
    (100..100 + diverged).for_each(|id| _ = cluster.propose(ONE, command(id, 8)));
    cluster.run(Duration::from_millis(10));
    cluster.disk(ONE).limit_space(Some(cluster.disk(ONE).used_space() + 1_000));
    cluster.propose(ONE, command(200, 10_000));
    cluster.run(seconds(3));
    let ticket = cluster.propose(TWO, command(2, 5_000));
    assert!(cluster.wait(ticket).is_some());
    cluster.run(seconds(1));
    cluster.repair();
    cluster.run(seconds(5));
    assert_eq!(cluster.status(ONE).unwrap().snapshot, 4, "{cluster:#?}");
    isolate(&mut cluster, ONE);
    cluster.disk(ONE).limit_space(None);
    cluster.run(seconds(2));
    assert_eq!(journal(&cluster, ONE), [1, 2]);
    cluster
}

#[test]
fn a_server_starts_after_a_snapshot_has_overtaken_a_delayed_write() {
    let mut cluster = install_behind_a_delayed_write(20);
    cluster.kill(ONE);
    cluster.start(ONE);
    cluster.repair();
    write(&mut cluster, ONE, 3..4);
}

#[test]
fn a_delayed_write_does_not_continue_the_log_after_a_snapshot() {
    let mut cluster = install_behind_a_delayed_write(2);
    cluster.kill(ONE);
    cluster.start(ONE);
    assert_eq!(cluster.log_size(ONE), 0, "an entry of term 1 follows a snapshot of term 2");
}

#[test]
fn a_leader_whose_snapshot_hangs_does_not_stop_a_healthy_majority() {
    let mut cluster = cluster(5);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    cluster.kill(FOUR);
    cluster.kill(FIVE);
    write(&mut cluster, THREE, 2..100);
    cluster.run(seconds(40));
    cluster.server(ONE).apply_delay = seconds(36_000);
    // Enough for the next snapshot, and too few for a full log.
    write(&mut cluster, THREE, 100..165);
    cluster.start(FOUR);
    cluster.start(FIVE);
    cluster.run(seconds(10));
    cluster.kill(TWO);
    let ticket = cluster.propose(THREE, command(165, 8));
    assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
}

#[test]
fn a_recovery_ends_although_the_leader_has_died() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, TWO, 1..20);
    cluster.run(seconds(1));
    cluster.kill(TWO);
    lose_last_batches(cluster.disk(TWO));
    cluster.server(TWO).disk_delay = seconds(2);
    cluster.start(TWO);
    cluster.run(Duration::from_millis(500));
    // Server 2 has the answer and all entries, and writes them.
    assert_eq!(journal(&cluster, TWO).len(), 19);
    assert_eq!(problem(&cluster, TWO), Some(Problem::LostEntries));
    cluster.kill(ONE);
    cluster.server(TWO).disk_delay = Duration::from_micros(500);
    let ticket = cluster.propose(THREE, command(20, 8));
    assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
}

#[test]
fn a_member_with_a_damaged_snapshot_does_not_help_to_found_another_cluster() {
    let nine = Pid::new(9);
    let mut cluster = cluster(2);
    write(&mut cluster, ONE, 1..200);
    cluster.add_server(nine, &[ONE, TWO, nine]);
    cluster.reconfigure(ONE, [ONE, TWO, nine]);
    write(&mut cluster, nine, 200..201);
    cluster.run(seconds(2));
    // The operator prepares to replace servers 1 and 2, and starts server 9 with the new file.
    let (disk, listed) = (cluster.disk(nine).clone(), [FOUR, FIVE, nine]);
    cluster.kill(nine);
    for name in disk.names().iter().filter(|name| name.ends_with(".snapshot")) {
        disk.damage(name, |content| content[20] ^= 1);
    }
    listed.into_iter().for_each(|pid| cluster.add_server(pid, &listed));
    cluster.kill(nine);
    cluster.server(nine).disk = disk;
    cluster.start(nine);
    let seen = cluster.read(nine, |journal| journal.0.len());
    assert!(seen.is_none_or(|count| count == 200), "the read sees {seen:?}: {cluster:#?}");
}

#[test]
fn a_server_that_is_behind_follows_a_leader_whose_pid_was_used_before() {
    let mut cluster = Cluster::new(5, 1, Journal::default);
    write(&mut cluster, FIVE, 1..2);
    cluster.run(seconds(1));
    cluster.kill(FIVE);
    cluster.kill(FOUR);
    cluster.reconfigure(ONE, [ONE, TWO, THREE, FIVE]);
    cluster.run(seconds(5));
    let all = cluster.pids();
    cluster.add_server(FOUR, &all);
    cluster.reconfigure(ONE, all);
    cluster.run(seconds(5));
    cluster.transfer_leadership(ONE, Some(FOUR));
    cluster.run(seconds(1));
    assert_eq!(cluster.leader(), Some(FOUR));
    cluster.start(FIVE);
    let ticket = cluster.propose(FIVE, command(2, 8));
    assert!(cluster.wait(ticket).is_some(), "{cluster:#?}");
}

/// The transport refuses servers that it does not list, and no former member is left to forward.
#[test]
fn a_server_that_knows_only_dead_members_needs_the_new_configuration() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..2);
    cluster.kill(THREE);
    let all = [ONE, TWO, THREE, FOUR, FIVE];
    cluster.add_server(FOUR, &all);
    cluster.add_server(FIVE, &all);
    cluster.reconfigure(ONE, all);
    cluster.run(seconds(5));
    assert_eq!(cluster.open_target(), None);
    cluster.kill(ONE);
    cluster.kill(TWO);
    cluster.start(THREE);
    cluster.run(seconds(5));
    assert_eq!(problem(&cluster, THREE), Some(Problem::Unreachable(vec![ONE, TWO])));
    cluster.update_configuration(THREE);
    write(&mut cluster, FOUR, 2..3);
}

/// `Cluster::start` lifts the limit of the disk, so this opens the folder itself.
#[test]
fn a_server_starts_although_its_unfinished_snapshot_fills_the_disk() {
    let mut cluster = cluster(3);
    write(&mut cluster, ONE, 1..2);
    cluster.kill(ONE);
    let disk = cluster.disk(ONE);
    let file = disk.start_process().create("000000000002-1.snapshot.new").unwrap();
    file.write_at(&vec![1; 100_000], 0).unwrap();
    disk.limit_space(Some(disk.used_space()));
    Inspection::new(disk.start_process(), ONE, DiskId(1)).unwrap().open().unwrap();
}

/// Server 3 refuses the other voter. It needs the vote of server 4 itself, and that learner has the newest log.
#[test]
pub(crate) fn a_replaced_promotion_does_not_prevent_an_election() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..2);
    cluster.transfer_leadership(ONE, Some(THREE));
    cluster.add_server(FOUR, &[ONE, TWO, THREE, FOUR]);
    cluster.server(FOUR).disk_delay = seconds(2);
    cluster.reconfigure(THREE, [ONE, TWO, THREE, FOUR]);
    cluster.run(Duration::from_millis(900));
    // Only the leader, server 3, gets the promotion.
    let is_promoted = |cluster: &Cluster<Journal>| cluster.status(THREE).unwrap().adding.is_empty();
    assert!(!is_promoted(&cluster) && cluster.run_until(seconds(10), is_promoted));
    [ONE, TWO, FOUR].into_iter().for_each(|pid| cluster.kill(pid));
    cluster.run(seconds(1));
    cluster.kill(THREE);
    cluster.server(FOUR).disk_delay = Duration::from_micros(500);
    [ONE, TWO, FOUR].into_iter().for_each(|pid| cluster.start(pid));
    // Only the learner gets the first entry of the next leader.
    assert!(cluster.run_until(seconds(10), |cluster| cluster.leader().is_some()));
    let (leader, voter) = if cluster.leader() == Some(ONE) { (ONE, TWO) } else { (TWO, ONE) };
    cluster.kill(voter);
    cluster.run(seconds(1));
    cluster.kill(leader);
    cluster.start(voter);
    cluster.start(THREE);
    write(&mut cluster, THREE, 2..3);
    assert_eq!(journal(&cluster, THREE), [1, 2]);
}
