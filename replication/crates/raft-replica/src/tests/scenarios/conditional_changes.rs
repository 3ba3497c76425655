//! Membership changes that are based on a list that the operator read earlier.

use super::*;
use crate::engine::{Call, ReconfigureUntil};

fn change(base: &[Pid], servers: &[Pid], until: ReconfigureUntil) -> Call {
    let base = file(base.iter().copied());
    let servers = file(servers.iter().copied());
    Call::ReconfigureFrom { base, servers, until }
}

#[test]
fn a_change_from_an_outdated_list_is_refused_even_by_a_server_that_is_behind() {
    let mut cluster = Scenario::new(4);
    cluster.kill(TWO);
    cluster.change(ONE, &[ONE, TWO, THREE]);
    cluster.start(TWO);

    let outdated = change(&[ONE, TWO, THREE, FOUR], &[ONE, TWO, FOUR], ReconfigureUntil::Complete);
    let call = cluster.call(TWO, outdated, seconds(10));
    assert_eq!(cluster.wait_for_result(call), Some(Err(CallError::ListChanged)));
    assert_eq!(cluster.status(ONE).unwrap().target, [ONE, TWO, THREE]);
}

#[test]
fn of_two_changes_from_the_same_list_only_one_takes_effect() {
    let mut cluster = Scenario::new(4);
    let all = [ONE, TWO, THREE, FOUR];
    let first =
        cluster.call(ONE, change(&all, &[ONE, TWO, THREE], ReconfigureUntil::Listed), seconds(10));
    let second =
        cluster.call(TWO, change(&all, &[ONE, TWO, FOUR], ReconfigureUntil::Listed), seconds(10));
    assert_eq!(cluster.wait_for_result(first), Some(Ok(())));

    let result = cluster.wait_for_result(second);
    assert!(matches!(result, Some(Err(CallError::ListChanged | CallError::Superseded))));
    cluster.run(seconds(3));
    assert_eq!(cluster.members(), [ONE, TWO, THREE]);
}

#[test]
fn a_change_can_return_before_the_new_server_runs_and_can_be_repeated() {
    let mut cluster = Scenario::new(1);
    let call =
        cluster.call(ONE, change(&[ONE], &[ONE, TWO], ReconfigureUntil::Listed), seconds(10));
    assert_eq!(cluster.wait_for_result(call), Some(Ok(())));

    let call =
        cluster.call(ONE, change(&[ONE], &[ONE, TWO], ReconfigureUntil::Complete), seconds(10));
    cluster.run(seconds(1));
    assert_eq!(cluster.result(call), None);
    cluster.add(&[TWO], &[ONE, TWO]);
    assert_eq!(cluster.wait_for_result(call), Some(Ok(())));
    assert_eq!(cluster.members(), [ONE, TWO]);
}
