//! A new cluster continues from the backup of an old one.

use super::fixture::roles;
use super::*;
use crate::backup::{BackupError, RestoreTime, verify};
use crate::engine::tests::keyed;
use crate::machine::Entry;

fn entries(cluster: &mut Scenario) -> Vec<Entry> {
    cluster.read(ONE, |recorder| recorder.entries.clone()).unwrap()
}

#[test]
fn old_entries_stay_the_same_and_new_ones_continue_above_all_earlier_clusters() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.write_and_back_up();
    cluster.write(ONE, 10..300);
    for _ in 0..2 {
        let old = entries(&mut cluster);
        cluster.rebuild(&file(ALL), ONE, &backup);
        cluster.restart(&ALL);
        cluster.write(THREE, 10..300);
        let new = entries(&mut cluster);
        assert_eq!(new[..10], old[..10]);
        assert!(new[10].index > old[299].index && new[10].time > old[299].time);
    }
}

#[test]
fn index_and_time_continue_above_the_backup_despite_a_clock_in_the_past() {
    let mut cluster = Scenario::new(1);
    for id in 0..3 {
        cluster.write(ONE, [2 * id]);
        let old = entries(&mut cluster).pop().unwrap();
        let backup = cluster.backup(ONE).unwrap();
        cluster.wipe(ONE);
        cluster.server(ONE).clock_offset = Duration::ZERO;
        cluster.restore_with(ONE, &backup, RestoreTime::Keep).unwrap();
        cluster.start(ONE);
        cluster.write(ONE, [2 * id + 1]);
        let new = entries(&mut cluster).pop().unwrap();
        assert!(new.index > old.index && new.time > old.time);
    }
    cluster.assert_reads(ONE, 0..6);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn commands_and_reads_wait_once_for_a_majority_of_the_listed_voters() {
    let mut cluster = Scenario::new(1);
    let backup = cluster.write_and_back_up();
    cluster.rebuild(&roles(&[ONE, TWO, THREE, FOUR], &[FIVE]), ONE, &backup);
    cluster.restart(&[ONE, TWO, FIVE]);
    cluster.wait_for_promotion(TWO);
    cluster.until(|it| it.read_local(FIVE, |recorder| recorder.ids.len()) == Some(10));
    cluster.restart(&[ONE]);
    let reads = [ONE, TWO, FIVE].map(|server| cluster.begin_read(server).unwrap());
    let ticket = cluster.submit(TWO, 10);
    assert_eq!(cluster.wait(ticket), None);
    assert!(!reads.iter().any(|read| cluster.is_read_ready(*read)));
    cluster.backup(TWO).unwrap();
    for server in [ONE, TWO, FIVE] {
        assert_eq!(cluster.problem(server), Some((Kind::MissingVoters, vec![THREE, FOUR])));
    }
    cluster.start(THREE);
    cluster.expect_response(ticket, 10);
    cluster.until(|it| reads.iter().all(|read| it.is_read_ready(*read)));
    cluster.reconfigure(ONE, (1..=9).map(Pid::new));
    cluster.run(seconds(5));
    cluster.write(ONE, [11]);
}

#[test]
fn a_smaller_target_ends_the_wait() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.write_and_back_up();
    cluster.rebuild(&file(ALL), TWO, &backup);
    cluster.start(TWO);
    cluster.change(TWO, &[TWO]);
    cluster.write(TWO, [10]);
}

#[test]
fn empty_servers_wait_for_the_restored_one_and_never_see_the_old_members() {
    let mut cluster = Scenario::new(5);
    let backup = cluster.write_and_back_up();
    cluster.rebuild(&file(ALL), THREE, &backup);
    cluster.settings.raft.max_append_bytes = 1;
    cluster.server(THREE).snapshot_delay = seconds(5);
    cluster.restart(&[ONE, TWO]);
    cluster.run(seconds(10));
    cluster.start(THREE);
    let knows_old = cluster.run_until(seconds(10), |it| {
        it.rafts().any(|(_, raft)| raft.committed_membership().member_at(FIVE).is_some())
    });
    assert!(!knows_old);
    cluster.kill(THREE);
    cluster.assert_reads(ONE, 0..10);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn survivors_that_return_disturb_nothing_and_keep_their_data() {
    let mut cluster = Scenario::new(5);
    let backup = cluster.write_and_back_up();
    for pid in ALL {
        cluster.wipe(pid);
    }
    cluster.kill_all(&[FOUR, FIVE]);
    cluster.restore(TWO, &backup).unwrap();
    cluster.restart(&ALL);
    for server in ALL {
        cluster.write(server, [10]);
    }
    let term = cluster.term(TWO);
    cluster.restart(&[FOUR, FIVE]);
    cluster.assert_available(&ALL, seconds(5), millis(50));
    assert_eq!(cluster.term(TWO), term);
    assert_eq!(cluster.problem(TWO), None);
    assert_eq!(cluster.problem(FOUR), Some((Kind::ForeignCluster, ALL.into())));
    cluster.kill(FIVE);
    let kept = verify(&cluster.backup(FIVE).unwrap()[..]).unwrap();
    assert_eq!(kept.index, verify(&backup[..]).unwrap().index);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_surviving_leader_with_a_later_term_does_not_capture_the_restored_server() {
    let mut cluster = Scenario::new(3);
    let backup = cluster.write_and_back_up();
    for pid in [TWO, THREE, TWO, THREE] {
        cluster.elect(pid);
    }
    cluster.wipe(ONE);
    cluster.restore(ONE, &backup).unwrap();
    cluster.start(ONE);
    cluster.load(&[THREE], seconds(10));
    assert!(cluster.term(ONE) < cluster.term(THREE));
    assert_eq!(cluster.count(ONE), 10);
}

#[test]
fn a_corrupt_survivor_joins_and_keeps_the_files_of_the_old_cluster() {
    let mut cluster = Scenario::new(2);
    let backup = cluster.write_and_back_up();
    let former = cluster.id(TWO).to_string();
    cluster.wipe(ONE);
    cluster.disk(TWO).remove("identity");
    cluster.restore(ONE, &backup).unwrap();
    cluster.restart(&[ONE, TWO]);
    cluster.write(TWO, [10]);
    cluster.run(seconds(5));
    assert!(!cluster.files(TWO, &former).is_empty());
}

#[test]
fn the_new_cluster_may_have_other_keys_or_none_but_no_revoked_one() {
    let mut cluster = Scenario::with_file(&keyed(&["a", "b", "cr"]));
    cluster.try_change(ONE, &keyed(&["a", "b", "c"])).unwrap();
    let mut backup = cluster.write_and_back_up();
    for keys in [["b", "c", "x"], ["", "", ""]] {
        cluster.rebuild(&keyed(&keys), ONE, &backup);
        cluster.restart(&ALL);
        cluster.assert_reads(THREE, 0..10);
        backup = cluster.backup(THREE).unwrap();
    }
    cluster.install(ONE, keyed(&["a", "r"]));
    assert!(matches!(cluster.restore(ONE, &backup), Err(BackupError::KeyRevoked(TWO))));
}
