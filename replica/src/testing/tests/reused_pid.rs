//! A removed server is added again with an empty folder. While it catches up, its log has an old
//! membership, in which its pid is a voter with another disk.

use raft_cluster::Pid;

use super::scenarios::{FOUR, ONE, THREE, TWO, isolate, journal, seconds, write};
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

/// Writes more than a leader sends before the first acknowledgement.
fn write_much(cluster: &mut Cluster<Journal>, server: Pid) {
    for id in 1..=8_u64 {
        let mut command = id.to_le_bytes().to_vec();
        command.resize(300_000, 0);
        let ticket = cluster.propose(server, command);
        assert!(cluster.wait(ticket).is_some());
    }
}

/// Adds a server with an empty disk, and waits until it has its first entries.
fn add_again(cluster: &mut Cluster<Journal>, pid: Pid) {
    let all = cluster.pids();
    cluster.add_server(pid, &all);
    cluster.reconfigure(cluster.leader().unwrap(), all);
    assert!(cluster.run_until(seconds(10), |cluster| cluster.committed(pid) > 0));
}

/// Command 9 was answered. The minority must neither miss it nor answer a command of its own.
fn check(cluster: &mut Cluster<Journal>, minority: Pid, majority: Pid) {
    let ticket = cluster.propose(minority, 99_u64.to_le_bytes().to_vec());
    cluster.run(seconds(3));
    let is_answered = cluster.response(ticket).is_some();
    let read = cluster.read(minority, |journal| journal.0.clone());
    write(cluster, majority, 10..11);
    let other = journal(cluster, majority);
    assert!(!is_answered && read.is_none(), "two histories: {read:?} and {other:?}: {cluster:#?}");
}

/// Server 1 founds a cluster alone, is replaced by two others, and returns.
fn returning_founder() -> Cluster<Journal> {
    let mut cluster = Cluster::new(1, 1, Journal::default);
    write_much(&mut cluster, ONE);
    cluster.add_server(TWO, &[ONE, TWO, THREE]);
    cluster.add_server(THREE, &[ONE, TWO, THREE]);
    cluster.reconfigure(ONE, [ONE, TWO, THREE]);
    cluster.run(seconds(5));
    cluster.reconfigure(TWO, [TWO, THREE]);
    cluster.run(seconds(5));
    assert!(cluster.running().eq([TWO, THREE]));
    write(&mut cluster, TWO, 9..10);
    add_again(&mut cluster, ONE);
    cluster
}

#[test]
fn a_returning_founder_does_not_elect_itself() {
    let mut cluster = returning_founder();
    isolate(&mut cluster, ONE);
    check(&mut cluster, ONE, TWO);
}

/// The only fault is a pause of the leader.
#[test]
fn a_returning_founder_gets_the_same_state_as_the_others() {
    let mut cluster = returning_founder();
    cluster.suspend(cluster.leader().unwrap(), seconds(2));
    write(&mut cluster, ONE, 99..100);
    cluster.run(seconds(20));
    assert_eq!(journal(&cluster, ONE), journal(&cluster, TWO), "{cluster:#?}");
}

#[test]
fn a_returning_server_does_not_vote_for_its_former_disk() {
    let five = Pid::new(5);
    let mut cluster = Cluster::new(3, 1, Journal::default);
    cluster.run(seconds(1));
    cluster.kill(TWO);
    write_much(&mut cluster, ONE);
    let members = [ONE, TWO, FOUR, five];
    cluster.add_server(FOUR, &members);
    cluster.add_server(five, &members);
    cluster.reconfigure(ONE, members);
    cluster.run(seconds(8));
    assert!(cluster.running().eq([ONE, FOUR, five]));
    write(&mut cluster, ONE, 9..10);
    add_again(&mut cluster, THREE);
    for one in [TWO, THREE] {
        for other in [ONE, FOUR, five] {
            cluster.cut(one, other);
            cluster.cut(other, one);
        }
    }
    cluster.start(TWO);
    check(&mut cluster, THREE, ONE);
}
