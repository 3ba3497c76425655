//! Machines on disk, with real files.

use std::fs;

use harness::BOUND;
use raft_replica::redb::{self, ReadTransaction, ReadableTable, TableDefinition, WriteTransaction};
use raft_replica::{ConditionKind, DiskMachine, Entry, OnDisk, Pid, Replica, admin, backup};

use crate::directories::contents;
use crate::support::{Cluster, wait_for_status, wait_for_stop};

const SUM: TableDefinition<(), u64> = TableDefinition::new("sum");

/// Fails at a command of 0.
struct Sum;

impl DiskMachine for Sum {
    type Command = u64;
    type Response = u64;

    fn apply(tx: &WriteTransaction, add: u64, _: &Entry) -> Result<u64, redb::Error> {
        if add == 0 {
            return Err(redb::Error::TableDoesNotExist("zero".into()));
        }
        let mut table = tx.open_table(SUM)?;
        let sum = table.get(())?.map_or(0, |sum| sum.value()) + add;
        table.insert((), sum)?;
        Ok(sum)
    }
}

fn sum(tx: &ReadTransaction) -> u64 {
    tx.open_table(SUM).unwrap().get(()).unwrap().map_or(0, |sum| sum.value())
}

fn start(cluster: &Cluster, pid: u32) -> Replica<OnDisk<Sum>> {
    cluster.builder(pid).start(OnDisk::new().table(SUM)).unwrap()
}

#[test]
fn a_restart_applies_no_command_twice_while_the_old_handle_exists() {
    let cluster = Cluster::new(1);
    let old = start(&cluster, 1);
    assert_eq!(old.read(sum), Ok(0));
    old.propose(&1).unwrap();
    old.snapshot().unwrap();
    old.propose(&10).unwrap();
    old.shutdown();

    let new = start(&cluster, 1);
    assert_eq!(new.propose(&100).unwrap(), 111);
    new.snapshot().unwrap();
    old.read_local(|_| ()).unwrap();
    drop(old);
    drop(new);
    assert_eq!(start(&cluster, 1).read(sum), Ok(111));
}

#[test]
fn a_cluster_continues_from_a_backup_and_sends_its_database() {
    let old = Cluster::new(1);
    let server = start(&old, 1);
    server.propose(&1).unwrap();
    server.snapshot().unwrap();
    server.propose(&10).unwrap();
    let mut online = Vec::new();
    admin::Client::new(old.data(1)).backup(&mut online).unwrap();
    drop(server);
    let before = contents(old.data(1));
    let mut offline = Vec::new();
    backup::from_directory(&old.data(1), &mut offline).unwrap();
    assert!(contents(old.data(1)) == before);

    for file in [online, offline] {
        let new = Cluster::new(2);
        backup::restore(&file[..], &new.data(1), &new.config, Pid::new(1)).unwrap();
        let servers = [1, 2].map(|pid| start(&new, pid));
        servers[0].submit(&100).unwrap().wait(BOUND).unwrap();
        assert_eq!(servers[1].wait_for(BOUND, |tx| (sum(tx) == 111).then_some(())), Ok(()));
    }
}

#[test]
fn a_table_that_outlives_its_read_causes_a_warning() {
    let cluster = Cluster::new(1);
    let server = start(&cluster, 1);
    let _table = server.read(|tx| tx.open_table(SUM).unwrap()).unwrap();
    for _ in 0..2 {
        server.propose(&1).unwrap();
        server.snapshot().unwrap();
    }
    wait_for_status(&server, |status| status.has(ConditionKind::OldReadTransaction));
}

#[test]
fn an_error_of_apply_stops_the_server() {
    let cluster = Cluster::new(1);
    let server = start(&cluster, 1);
    assert!(server.propose(&0).is_err());
    wait_for_stop(&server, "`apply` has returned an error at entry");
}

#[test]
fn a_deleted_database_stops_the_server() {
    let cluster = Cluster::new(1);
    let server = start(&cluster, 1);
    for file in fs::read_dir(cluster.data(1)).unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_some_and(|extension| extension == "database") {
            fs::remove_file(file).unwrap();
        }
    }
    wait_for_stop(&server, "was deleted");
}
