//! The notes in the file `identity` are unreadable.

use super::scenarios::{ONE, THREE, TWO, isolate, lose_last_batches, seconds, write};
use crate::membership::DiskId;
use crate::storage::Inspection;
use crate::testing::cluster::Cluster;
use crate::testing::tests::journal::Journal;

#[test]
fn a_server_without_readable_notes_does_not_vote_entries_away() {
    let mut cluster = Cluster::new(3, 1, Journal::default);
    write(&mut cluster, THREE, 1..2);
    isolate(&mut cluster, THREE);
    write(&mut cluster, ONE, 2..40);
    cluster.run(seconds(10));
    [ONE, TWO, THREE].into_iter().for_each(|pid| cluster.cut_power(pid));
    lose_last_batches(cluster.disk(TWO));
    cluster.disk(TWO).damage("identity", |content| content.truncate(4_096));
    cluster.repair();
    // It would be correct to refuse the folder.
    if Inspection::new(cluster.disk(TWO).start_process(), TWO, DiskId(1)).is_ok() {
        cluster.start(TWO);
    }
    cluster.start(THREE);
    cluster.run(seconds(5));
    cluster.start(ONE);
    assert_eq!(cluster.read(ONE, |journal| journal.0.len()), Some(39));
}
