//! Disks that are full or slow, that hang or fail.

use super::*;
use crate::id::Term;
use crate::storage::DiskFault;

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_leader_with_a_full_disk_steps_down_and_returns_by_itself() {
    for is_copy_on_write in [false, true] {
        let mut cluster = Scenario::with_small_log(3);
        if is_copy_on_write {
            cluster.disk(ONE).use_copy_on_write();
        }
        cluster.disk(ONE).limit_space(Some(0));
        cluster.assert_available(&[TWO], seconds(5), seconds(2));
        cluster.assert_status(ONE, "cannot write the log, and keeps trying");
        assert_eq!(cluster.raised(ONE, Kind::WriteFailed).len(), 1);
        assert_ne!(cluster.leader(), Some(ONE));
        cluster.repair_disk(ONE);
        cluster.kill(THREE);
        cluster.write(ONE, [1]);
        assert_eq!(cluster.problem(ONE), None);
    }
}

#[test]
fn a_server_without_file_descriptors_keeps_trying() {
    let mut cluster = Scenario::new(1);
    cluster.disk(ONE).exhaust_descriptors();
    cluster.load(&[ONE], seconds(3));
    assert_eq!(cluster.problem_kind(ONE), Some(Kind::WriteFailed));
    cluster.repair_disk(ONE);
    cluster.write(ONE, [1]);
}

/// Only server 1 can win. Server 2 would vote for server 3, but cannot write that vote.
#[test]
fn a_hanging_disk_does_not_prevent_an_election() {
    let mut cluster = Scenario::new(3);
    cluster.isolate(ONE);
    cluster.submit(ONE, 1);
    cluster.server(TWO).disk_delay = FOREVER;
    cluster.run(seconds(3));
    cluster.repair();
    cluster.restart(&[ONE]);
    cluster.write(THREE, [2]);
    assert!(cluster.term(ONE) < Term(6));
}

#[test]
fn the_status_leads_to_the_disks_that_hang() {
    let mut cluster = Scenario::new(4);
    for server in [TWO, THREE] {
        cluster.server(server).disk_delay = FOREVER;
    }
    cluster.load(&[ONE], seconds(2));
    assert_eq!(cluster.problem(FOUR), Some((Kind::NoProgress, vec![ONE])));
    assert_eq!(cluster.problem(ONE), Some((Kind::NoProgress, vec![TWO, THREE])));
    assert_eq!(cluster.problem_kind(TWO), Some(Kind::DiskStalled));
}

#[test]
fn a_leader_whose_sync_fails_stops_and_stays_the_same_member() {
    let mut cluster = Scenario::new(3);
    let member = cluster.id(ONE);
    cluster.disk(ONE).inject(cluster.disk(ONE).changes() + 1, DiskFault::Error);
    cluster.assert_available(&[TWO], seconds(3), seconds(1));
    assert!(matches!(cluster.exit(ONE), Some(Exit::DiskFailed(_))));
    cluster.assert_status(cluster.leader().unwrap(), "server 1 has not answered for 2 s");
    cluster.start(ONE);
    cluster.write(ONE, [1]);
    assert_eq!(cluster.id(ONE), member);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn slow_disks_on_all_servers_cause_no_election_and_prevent_none() {
    for (servers, sync) in
        [(3, 50), (3, 400), (3, 700), (3, 900), (3, 1_100), (3, 2_000), (1, 1_100)]
    {
        for_seeds(3, |seed| {
            let mut cluster = Scenario::with_seed(servers, seed);
            let last = Pid::new(servers);
            for server in cluster.pids() {
                cluster.server(server).disk_delay = millis(sync);
            }
            for id in 0..10 {
                assert!(cluster.write(last, [id]) < 4 * millis(sync), "{sync} ms");
            }
            assert_eq!(cluster.term(ONE), Term(1), "{sync} ms");
            cluster.kill(ONE);
            cluster.start(last);
            assert!(cluster.write(last, [10]) < seconds(25), "{sync} ms");
        });
    }
}

#[test]
fn members_change_although_all_disks_are_slow() {
    let mut cluster = Scenario::new(2);
    cluster.add(&[THREE], &[ONE, THREE]);
    for server in cluster.pids() {
        cluster.server(server).disk_delay = seconds(3);
    }
    cluster.change(ONE, &[ONE, THREE]);
}

#[test]
fn an_outage_of_all_disks_costs_no_member() {
    let mut cluster = Scenario::with_small_log(3);
    cluster.write(ONE, 0..100);
    cluster.run(millis(100));
    let members = ALL.map(|pid| cluster.id(pid));
    for pid in ALL {
        cluster.disk(pid).fail_all_reads();
    }
    cluster.run(seconds(6));
    for pid in ALL {
        cluster.assert_status(pid, "corrupt");
        cluster.kill(pid);
        assert!(cluster.try_start(pid).is_err());
    }
    cluster.restart(&ALL);
    assert_eq!(ALL.map(|pid| cluster.id(pid)), members);
    cluster.assert_reads(THREE, 0..100);
}
