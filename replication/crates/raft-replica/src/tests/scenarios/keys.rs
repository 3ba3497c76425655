//! The log is the authority for keys. A thief steals the key and the data directory of a server.

use super::*;
use crate::engine::Call;
use crate::engine::tests::keyed;

/// Replaces the key "c" of server 3 by "x", as the guide says. The files of the others stay as they
/// are.
fn rotate(cluster: &mut Scenario) {
    let both = keyed(&["a", "b", "cx"]);
    cluster.try_change(ONE, &both).unwrap();
    cluster.restart_with(&[THREE], &both);
    cluster.write(THREE, [1]);
    cluster.try_change(THREE, &keyed(&["a", "b", "x"])).unwrap();
}

#[test]
fn a_revoked_key_stays_rejected_without_a_leader_and_after_restarts_with_old_files() {
    let old = keyed(&["a", "b", "c"]);
    let mut cluster = Scenario::with_file(&old);
    rotate(&mut cluster);
    cluster.run(millis(10));
    cluster.restart_with(&[THREE], &old);
    cluster.suspend(TWO, seconds(6));
    cluster.assert_unavailable(THREE, 98);
    cluster.kill(TWO);
    cluster.restart(&[ONE]);
    cluster.assert_unavailable(THREE, 99);
    cluster.start(TWO);
    cluster.assert_reads(ONE, 1..2);
}

#[test]
fn the_key_of_a_removed_server_is_rejected_after_restarts_with_any_file() {
    let old = keyed(&["a", "b", "c"]);
    let mut next = keyed(&["a", "b", "", "d"]);
    next.remove(&THREE);
    let mut cluster = Scenario::with_file(&old);
    cluster.kill(THREE);
    cluster.install(FOUR, next.clone());
    cluster.start(FOUR);
    cluster.try_change(ONE, &next).unwrap();
    cluster.run(millis(10));
    cluster.start(THREE);
    for file in [old, next] {
        cluster.restart_with(&[ONE, TWO], &file);
        let is_heard = |it: &Cluster<_>| it.reaches(THREE, ONE) || it.reaches(THREE, TWO);
        assert!(!cluster.run_until(seconds(10), is_heard));
        cluster.write(FOUR, [1]);
    }
}

#[test]
fn a_revoked_key_is_rejected_through_a_server_that_still_accepts_it() {
    let old = keyed(&["a", "b", "c"]);
    let mut cluster = Scenario::with_file(&old);
    // Server 2 gets no entries after the first one, since that fills its window.
    cluster.server(TWO).disk_delay = FOREVER;
    cluster.separate(&[ONE], &[THREE]);
    cluster.run(seconds(3));
    cluster.write(THREE, [Command::sized(0, Settings::default().raft.max_inflight_bytes)]);
    cluster.repair();
    rotate(&mut cluster);
    cluster.restart_with(&[THREE], &old);
    let last = cluster.raft(ONE).unwrap().log().last();
    cluster.assert_unavailable(THREE, 99);
    assert!(cluster.reaches(THREE, TWO) && cluster.reaches(TWO, ONE));
    assert_eq!(cluster.raft(ONE).unwrap().log().last(), last);
}

#[test]
fn a_key_that_only_the_files_have_causes_a_warning_and_is_not_accepted() {
    let mut cluster = Scenario::with_file(&keyed(&["a", "b", "c"]));
    let next = keyed(&["a", "b", "x"]);
    cluster.restart_with(&[ONE, TWO], &next);
    cluster.write(THREE, [1]);
    cluster.assert_status(ONE, "differs from the cluster's for server 3");
    cluster.restart_with(&[THREE], &next);
    cluster.assert_unavailable(THREE, 2);
}

#[test]
fn a_server_that_has_missed_a_rotation_finds_the_others_by_its_file() {
    let mut cluster = Scenario::with_file(&keyed(&["a", "b", "c"]));
    cluster.kill(TWO);
    rotate(&mut cluster);
    cluster.kill(ONE);
    cluster.restart_with(&[TWO], &keyed(&["a", "b", "x"]));
    cluster.write(TWO, [2]);
}

#[test]
fn a_cluster_takes_its_first_keys_from_the_files_and_then_requires_them() {
    let mut cluster = Scenario::new(3);
    let next = keyed(&["a", "b", "c"]);
    cluster.restart_with(&[ONE, TWO, THREE], &next);
    cluster.write(THREE, [1]);
    cluster.run(millis(10));
    assert_eq!(cluster.raft(THREE).unwrap().committed_membership().target, next);
    cluster.restart_with(&[THREE], &file([ONE, TWO, THREE]));
    cluster.until(|it| it.exit(THREE) == Some(&Exit::Stopped(Stop::KeysRequired)));
}

/// Only server 1 stores the change. It cannot tell whether the change is committed.
#[test]
fn a_key_that_a_failed_change_drops_stays_valid() {
    for failed in ["c", "cy"] {
        let mut cluster = Scenario::with_file(&keyed(&["a", "b", "cx"]));
        cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
        cluster.call(ONE, Call::Reconfigure(keyed(&["a", "b", failed])), seconds(1));
        cluster.run(millis(10));
        assert_eq!(cluster.raft(ONE).unwrap().log().membership().version, 1);
        cluster.kill(ONE);
        cluster.observer = None;
        cluster.restart_with(&[THREE], &keyed(&["a", "b", "cx"]));
        cluster.elect(THREE);
        cluster.kill(TWO);
        cluster.start(ONE);
        cluster.write(ONE, [1]);
    }
}

#[test]
fn the_key_of_a_removed_server_cannot_return_before_its_revocation() {
    let all = keyed(&["a", "b", "c"]);
    let mut cluster = Scenario::with_file(&all);
    cluster.call(ONE, Call::Reconfigure(keyed(&["a", "b"])), seconds(1));
    cluster.until(|it| it.members() == [ONE, TWO]);
    assert_eq!(cluster.try_change(ONE, &all), Err(CallError::KeyReused(THREE)));
}
