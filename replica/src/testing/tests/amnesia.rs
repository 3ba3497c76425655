//! A server notices that it has lost entries, but trusts the term of its last note.

use std::time::Duration;

use super::scenarios::{ONE, THREE, TWO, isolate, journal, problem, seconds, write};
use crate::status::Problem;
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

#[test]
fn a_server_that_lost_its_term_does_not_help_a_former_leader() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, ONE, 1..2);
    cluster.run(seconds(1));
    let (mut notes, noted) = (Vec::new(), cluster.now());
    cluster.disk(TWO).damage("identity", |content| notes.clone_from(content));
    // Server 1 hands over, and does not learn that this has worked.
    cluster.transfer_leadership(ONE, Some(THREE));
    cluster.run(Duration::from_micros(1));
    isolate(&mut cluster, ONE);
    write(&mut cluster, THREE, 2..3);
    cluster.kill(TWO);
    // The real upkeep sleeps for 100 ms between notes. That of the simulation is never late.
    assert!(cluster.now() - noted < Duration::from_millis(100));
    cluster.disk(TWO).damage("identity", |content| content.clone_from(&notes));
    cluster.disk(TWO).remove("00000001.log");
    cluster.repair();
    isolate(&mut cluster, THREE);
    cluster.run(Duration::from_millis(200));
    cluster.start(TWO);
    assert_eq!(problem(&cluster, TWO), Some(Problem::LostEntries));
    let ticket = cluster.propose(ONE, 3_u64.to_le_bytes().to_vec());
    if cluster.wait(ticket).is_some() {
        assert_eq!(journal(&cluster, ONE), [1, 2, 3], "{:?}", journal(&cluster, THREE));
    }
}
