//! Permanent learners read and propose, and count for no majority.

use super::fixture::roles;
use super::*;
use crate::status::Role;

fn role(cluster: &Scenario, server: Pid) -> Role {
    cluster.status(server).unwrap().role
}

#[test]
fn learners_serve_clients_and_neither_make_nor_break_a_majority() {
    let mut cluster = Scenario::with_file(&roles(&[ONE, TWO], &[THREE, FOUR]));
    cluster.write(THREE, [0]);
    cluster.assert_reads(FOUR, 0..1);
    assert!(!cluster.status(ONE).unwrap().has(Kind::MembershipChange));
    cluster.kill_all(&[THREE, FOUR]);
    cluster.write(TWO, [1]);
    cluster.restart(&[THREE, FOUR]);
    cluster.kill(TWO);
    cluster.assert_unavailable(THREE, 2);
    assert_eq!(role(&cluster, THREE), Role::Learner);
}

#[test]
fn the_first_voter_bootstraps_once_the_files_agree_on_it() {
    let mut cluster = Scenario::starting(3, 1);
    let file = roles(&[TWO, THREE], &[ONE]);
    cluster.restart_with(&[TWO, THREE], &file);
    cluster.assert_unavailable(ONE, 99);
    assert_eq!(cluster.problem(TWO), Some((Kind::ConfigMismatch, vec![ONE])));
    cluster.restart_with(&[ONE], &file);
    cluster.write(ONE, [0]);
    assert_eq!(cluster.leader(), Some(TWO));
    assert_eq!(role(&cluster, ONE), Role::Learner);
}

#[test]
fn the_only_voter_and_a_learner_swap_their_roles() {
    let mut cluster = Scenario::with_file(&roles(&[ONE], &[TWO]));
    cluster.try_change(ONE, &roles(&[TWO], &[ONE])).unwrap();
    cluster.write(ONE, [0]);
    assert_eq!(cluster.leader(), Some(TWO));
    assert_eq!(role(&cluster, ONE), Role::Learner);
    cluster.kill(ONE);
    cluster.write(TWO, [1]);
}

#[test]
fn a_corrupt_learner_rejoins_as_a_learner_and_deletes_its_old_files() {
    let mut cluster = Scenario::with_file(&roles(&[ONE], &[TWO]));
    let former = cluster.id(TWO).to_string();
    cluster.kill(TWO);
    cluster.disk(TWO).remove("identity");
    cluster.start(TWO);
    cluster.write(TWO, [0]);
    cluster.run(seconds(10));
    assert_eq!(role(&cluster, TWO), Role::Learner);
    assert!(cluster.files(TWO, &former).is_empty());
}
