//! Servers that shall join a cluster found another one.

use raft_cluster::Pid;

use super::scenarios::{FOUR, ONE, THREE, seconds, write};
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

#[test]
fn a_wiped_member_does_not_found_a_cluster_with_new_servers() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..10);
    // The operator prepares to replace servers 1 and 2: new file, new servers.
    let listed = [THREE, FOUR, Pid::new(5)];
    cluster.settings.is_join_only = true;
    listed[1..].iter().for_each(|&pid| cluster.add_server(pid, &listed));
    cluster.settings.is_join_only = false;
    cluster.run(seconds(1));
    // Server 3 starts again with the new file, and its folder is empty.
    cluster.kill(THREE);
    cluster.add_server(THREE, &listed);
    write(&mut cluster, ONE, 10..11);
    let seen = cluster.read(THREE, |journal| journal.0.len());
    assert!(seen.is_none_or(|count| count == 10), "the read sees {seen:?}");
}
