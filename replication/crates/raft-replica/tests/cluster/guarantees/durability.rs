//! Durability.

use std::fs;

use raft_replica::{ConditionKind, backup};

use super::*;
use crate::support::{Cluster, wait_for_condition, wait_until_ready};

/// "Each answered command is on the disks of a majority of the voters."
#[test]
fn an_answered_command_is_in_the_directories_of_a_majority() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    for server in &servers {
        wait_until_ready(server);
    }
    servers[0].propose(&vec![7]).unwrap();
    drop(servers);

    let has_command = |pid: &u32| {
        let mut file = Vec::new();
        backup::from_directory(&cluster.data(*pid), &mut file).unwrap();
        backup::commands(&file[..]).unwrap().count() == 1
    };
    assert!((1..=3).filter(has_command).count() >= 2);
}

/// "It is not lost as long as a majority of their disks survives, even if all servers lose power at
/// once."
#[test]
fn an_answered_command_survives_a_blackout_with_any_two_disks() {
    for seed in 0..12 {
        let mut cluster = simulated(seed);
        assert_eq!(add(&mut cluster, ALL[0], 7), Some(7));
        for pid in ALL {
            cluster.cut_power(pid);
        }
        let mut survivors = ALL.to_vec();
        survivors.remove(seed as usize % 3);
        for &pid in &survivors {
            cluster.start(pid);
        }
        assert_eq!(sum(&mut cluster, survivors[0]), Some(7), "seed {seed}");
    }
}

/// "Servers do not vote while they join or rejoin."
#[test]
fn a_server_with_an_empty_directory_does_not_complete_a_majority() {
    let cluster = Cluster::new(3);
    for server in &cluster.start_all() {
        wait_until_ready(server);
    }
    fs::remove_dir_all(cluster.data(2)).unwrap();

    let [one, _two] = [1, 2].map(|pid| cluster.start(pid).unwrap());
    let command = one.submit(&vec![7]).unwrap();
    wait_for_condition(&one, ConditionKind::LostData, &[Pid::new(2)]);
    assert_eq!(one.status().leader, None);

    let _three = cluster.start(3).unwrap();
    assert_eq!(command.wait(harness::BOUND).unwrap(), 7);
}

/// "In a cluster of five, two disks may then be a majority, and the status warns about that."
#[test]
fn the_status_warns_while_listed_voters_cannot_vote() {
    let cluster = Cluster::new(3);
    let servers = cluster.start_all();
    for server in &servers {
        wait_until_ready(server);
    }
    let five = crate::support::config(&cluster.site, 1..=5);
    std::thread::scope(|scope| {
        scope.spawn(|| servers[0].reconfigure(&five));
        wait_for_condition(&servers[0], ConditionKind::MissingVoters, &[4, 5].map(Pid::new));
        servers[2].shutdown();
        assert_eq!(servers[1].propose(&vec![7]).unwrap(), 7, "two disks are enough");
        servers[0].shutdown();
    });
}
