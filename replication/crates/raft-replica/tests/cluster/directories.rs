//! Data directories that are deleted, corrupt or mixed up.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use raft_replica::{ConditionKind, Config, Event, Pid};

use crate::support::{Cluster, wait_for_event, wait_for_stop, wait_until_ready};

#[test]
fn a_deleted_directory_stops_its_server() {
    let cluster = Cluster::new(1);
    let server = cluster.start(1).unwrap();
    server.propose(&vec![1]).unwrap();
    // The server may create its next segment meanwhile.
    while let Err(error) = fs::remove_dir_all(cluster.data(1)) {
        assert_eq!(error.kind(), ErrorKind::DirectoryNotEmpty);
    }
    wait_for_stop(&server, "was deleted or replaced");
}

#[test]
fn a_server_with_a_corrupt_directory_rejoins_and_counts_for_the_majority() {
    let cluster = Cluster::new(3);
    let [one, two, three] = [1, 2, 3].map(|pid| cluster.start(pid).unwrap());
    assert_eq!(one.propose(&vec![5]).unwrap(), 5);
    for server in [&one, &two, &three] {
        wait_until_ready(server);
    }
    drop(one);
    corrupt_log(&cluster.data(1));
    let one = cluster.start(1).unwrap();
    wait_for_event(
        &one.subscribe(),
        |event| matches!(event, Event::ConditionRaised(it) if it.kind == ConditionKind::Corruption),
    );
    assert_eq!(one.read(|sum| sum.0), Ok(5));
    wait_until_ready(&one);
    drop(three);
    assert_eq!(two.propose(&vec![1]).unwrap(), 6);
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
    start("orders").unwrap().propose(&vec![1]).unwrap();
    assert_refused("locks", r#"belongs to the cluster "orders", not to "locks""#);
    corrupt_log(&cluster.data(1));
    assert_refused("orders", "00000001.log is missing, corrupt or incomplete");
}

pub(crate) fn contents(directory: impl AsRef<Path>) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

fn corrupt_log(directory: &Path) {
    let mut paths = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    let segment = paths.find(|path| path.to_string_lossy().ends_with("-00000001.log"));
    fs::write(segment.unwrap(), "rubbish").unwrap();
}
