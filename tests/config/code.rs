//! Configurations built in code: they equal those read from a file.

use std::collections::BTreeSet;

use raft_cluster::{Config, Pid, SecretKey, ServerEntry};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

#[test]
fn builder_and_file_give_equal_configurations() {
    let old = SecretKey::generate().unwrap().public_key();
    let new = SecretKey::generate().unwrap().public_key();
    let entry = ServerEntry::new(ONE, "LOCALHOST:100001").public_key(old).public_key(new);
    let other = SecretKey::generate().unwrap().public_key();
    let config = Config::builder()
        .cluster("orders")
        .entry(entry.info("first"))
        .entry(ServerEntry::new(TWO, "ipc:///run//2").public_key(other))
        .build()
        .unwrap();
    let file = serde_json::json!({"object": {"total": 2, "cluster": "orders", "Servers": [
        {"mypid": 1, "url": "LOCALHOST:100001", "info": "first",
         "public_key": [old.to_string(), new.to_string()]},
        {"mypid": 2, "url": "ipc:///run//2", "public_key": other.to_string()}]}});
    assert_eq!(config, file.to_string().parse().unwrap());
    assert_eq!(config.url(ONE), Some("tcp://localhost:34465"));
    assert_eq!(config.warnings().len(), 1);
}

#[test]
fn local_numbers_servers_from_1_and_gives_each_its_own_port() {
    let config = Config::local(20);
    assert_eq!(config.pids(), (1..=20).map(Pid::new).collect::<Vec<_>>());
    let urls: BTreeSet<_> = config.pids().iter().map(|pid| config.url(*pid).unwrap()).collect();
    assert_eq!(urls.len(), 20);
    assert!(urls.iter().all(|url| url.starts_with("tcp://127.0.0.1:")));
    assert_eq!(Config::local(0).pids(), [ONE]);
}
