//! New servers bootstrap exactly one cluster, or report why they are waiting.

use super::*;
use crate::id::{Index, Term};

/// Server 1 fails before or after it tells the others of the new cluster.
#[test]
fn a_bootstrap_survives_a_power_cut_at_any_moment() {
    for_seeds(50, |seed| {
        let mut cluster = Scenario::starting(3, seed);
        cluster.until(|it| it.leader().is_some());
        cluster.run(Duration::from_micros(40 * seed));
        cluster.cut_power(ONE);
        cluster.start(ONE);
        cluster.write(THREE, [1]);
        cluster.write(ONE, [2]);
        cluster.assert_reads(TWO, 1..3);
    });
}

/// The others know of the cluster and may have voted in it.
#[test]
fn a_bootstrap_is_repeated_if_the_only_copy_of_the_first_entry_is_wiped() {
    for (before, after) in [(&[][..], &[][..]), (&[ONE], &[]), (&[ONE], &[TWO, THREE])] {
        let mut cluster = Scenario::starting(3, 1);
        cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
        cluster.run(seconds(1));
        cluster.restart(before);
        cluster.run(seconds(3));
        assert_eq!(cluster.status(TWO).unwrap().leader, Some(ONE));
        cluster.wipe(ONE);
        cluster.observer = None;
        cluster.restart(after);
        cluster.start(ONE);
        cluster.write(TWO, [1]);
        cluster.restart(&[ONE, TWO, THREE]);
        cluster.assert_reads(THREE, 1..2);
    }
}

/// The disk of server 2 still names the first cluster.
#[test]
fn a_server_that_restarts_during_a_repeated_bootstrap_joins_the_second_cluster() {
    let mut cluster = Scenario::starting(3, 1);
    cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
    cluster.run(seconds(1));
    cluster.wipe(ONE);
    cluster.observer = None;
    cluster.start(ONE);
    cluster.until(|it| it.leader().is_some());
    cluster.restart(&[TWO]);
    cluster.write(TWO, [1]);
}

/// The writes of server 2 for both bootstraps wait for its disk, and merge.
#[test]
fn a_delayed_write_does_not_keep_the_cluster_id_of_an_abandoned_bootstrap() {
    let mut cluster = Scenario::starting(3, 1);
    cluster.disk(TWO).use_copy_on_write();
    cluster.disk(TWO).limit_space(Some(0));
    cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
    cluster.until(|it| it.raft(TWO).unwrap().leader().is_some());
    cluster.wipe(ONE);
    cluster.observer = None;
    cluster.start(ONE);
    cluster.until(|it| it.log_size(TWO) > 0);
    cluster.isolate(TWO);
    cluster.run(seconds(1));
    cluster.repair_disk(TWO);
    cluster.until(|it| it.raft(TWO).unwrap().durable() > Index(0));
    cluster.restart(&[TWO]);
    cluster.repair();
    cluster.write(TWO, [1]);
}

#[test]
fn a_bootstrap_survives_a_crash_during_a_slow_first_write() {
    let mut cluster = Scenario::starting(3, 1);
    cluster.server(ONE).disk_delay = FOREVER;
    cluster.run(seconds(6));
    cluster.server(ONE).disk_delay = DISK_DELAY;
    cluster.restart(&[ONE]);
    cluster.write(TWO, [1]);
}

#[test]
fn a_bootstrap_waits_until_all_listed_servers_run_with_the_same_list() {
    let mut cluster = Scenario::starting(3, 1);
    cluster.kill(THREE);
    cluster.assert_unavailable(ONE, 1);
    cluster.assert_status(TWO, "no answer from server 3; a new cluster needs all listed servers");
    cluster.restart_with(&[THREE], &file([ONE, TWO, THREE, FOUR]));
    cluster.assert_unavailable(ONE, 2);
    cluster.assert_status(TWO, "lists different servers than the configuration of server 3");
    cluster.restart_with(&[THREE], &file([ONE, TWO, THREE]));
    cluster.write(ONE, [3]);
    cluster.assert_reads(TWO, 1..4);
}

#[test]
fn a_wiped_member_does_not_bootstrap_a_cluster_with_join_only_servers() {
    let mut cluster = Scenario::new(3);
    let listed = [THREE, FOUR, FIVE];
    cluster.add(&[FOUR, FIVE], &listed);
    cluster.wipe(THREE);
    cluster.restart_with(&[THREE], &file(listed));
    cluster.assert_unavailable(THREE, 1);
    cluster.assert_status(THREE, "join-only or corrupt servers bootstrap none");
}

#[test]
fn a_server_with_the_disk_of_another_cluster_waits_and_disturbs_no_member() {
    let [mut cluster, mut other] = [1, 2].map(|seed| Scenario::with_seed(3, seed));
    other.elect(THREE);
    other.write(THREE, 7..9);
    cluster.replace_disk(THREE, other.disk(THREE).copy());
    cluster.start(THREE);
    cluster.assert_unavailable(THREE, 9);
    cluster.assert_status(THREE, "belongs to a different cluster than the data of servers 1 and 2");
    cluster.write(TWO, [1]);
    cluster.assert_reads(ONE, 1..2);
    assert_eq!(cluster.term(ONE), Term(1));
    assert_eq!(cluster.problem(ONE), None);
}

/// The others reach each other only through server 2.
#[test]
fn an_empty_voter_relays_the_votes_of_others() {
    let mut cluster = Scenario::starting(5, 1);
    cluster.separate(&[ONE, THREE, FOUR, FIVE], &[ONE, THREE, FOUR, FIVE]);
    cluster.observer = Some(Box::new(|_, _, packets| packets.retain(|(_, it)| !it.is_bulk())));
    cluster.until(|it| it.raft(TWO).unwrap().leader().is_some());
    cluster.restart(&[ONE]);
    cluster.observer = None;
    cluster.until(|it| it.leader().is_some());
    cluster.write(TWO, [1]);
}
