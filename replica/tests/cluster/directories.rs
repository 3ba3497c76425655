//! Data directories that are deleted, damaged or mixed up.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use raft_replica::{Config, Event, Pid, Problem, Replica, Role};

use crate::harness::{Cluster, Sum, wait_for_event, wait_for_status, wait_for_stop};

#[test]
fn a_deleted_directory_stops_its_server() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    server.propose(vec![1]).unwrap();
    fs::remove_dir_all(cluster.data(1)).unwrap();
    wait_for_stop(&server, "was deleted or replaced");
}

#[test]
fn a_server_with_a_wiped_directory_rejoins() {
    assert_rejoins(|cluster| {
        fs::remove_dir_all(cluster.data(1)).unwrap();
        cluster.start(1).unwrap()
    });
}

#[test]
fn a_server_with_a_damaged_directory_rejoins() {
    assert_rejoins(|cluster| {
        damage_log(&cluster.data(1));
        let server = cluster.start(1).unwrap();
        wait_for_event(&server.events(), |event| matches!(event, Event::Damaged(_)));
        server
    });
}

/// Stops server 1 of three. After `restart`, it must get the state and count for the majority.
fn assert_rejoins(restart: impl FnOnce(&Cluster) -> Replica<Sum>) {
    let cluster = Cluster::new(3);
    let [one, two, three] = [1, 2, 3].map(|pid| cluster.start(pid).unwrap());
    assert_eq!(one.propose(vec![5]).unwrap(), 5);
    drop(one);
    let one = restart(&cluster);
    assert_eq!(one.read(|sum| sum.0), Ok(5));
    wait_for_status(&one, |status| matches!(status.role, Role::Follower | Role::Leader));
    drop(three);
    assert_eq!(two.propose(vec![1]).unwrap(), 6);
}

#[test]
fn a_directory_of_another_cluster_is_recognized() {
    let (one, other) = (Cluster::new(3), Cluster::new(3));
    one.start_all()[0].propose(vec![1]).unwrap();
    let mut servers = other.start_all();
    servers[1].propose(vec![2]).unwrap();
    drop(servers.remove(0));
    let mixed = Replica::start(&other.config, Pid::new(1), one.data(1), Sum::default()).unwrap();
    let _never_applied = mixed.submit(vec![1]).unwrap();
    wait_for_status(&mixed, |status| matches!(status.problem, Some(Problem::ForeignCluster(_))));
    assert_eq!(servers[0].propose(vec![2]).unwrap(), 4, "the other servers are not disturbed");
}

#[test]
fn a_refused_directory_is_not_changed() {
    let cluster = Cluster::new(1);
    let start = |name: &str| {
        let url = cluster.config.url(Pid::new(1)).unwrap();
        let config = Config::builder().cluster(name).server(Pid::new(1), url).build().unwrap();
        cluster.start_with(&config, 1)
    };
    let assert_refused = |name: &str, reason: &str| {
        let before = contents(cluster.data(1));
        let error = format!("{:?}", start(name).unwrap_err());
        assert!(error.contains(reason), "{error}");
        assert!(contents(cluster.data(1)) == before);
    };
    start("orders").unwrap().propose(vec![1]).unwrap();
    assert_refused("locks", r#"belongs to the cluster "orders", not to "locks""#);
    damage_log(&cluster.data(1));
    assert_refused("orders", "00000001.log is missing, damaged or incomplete");
}

pub(crate) fn contents(directory: impl AsRef<Path>) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn damage_log(directory: &Path) {
    let mut paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let segment = paths.find(|path| path.to_string_lossy().ends_with("-00000001.log"));
    fs::write(segment.unwrap(), "rubbish").unwrap();
}
