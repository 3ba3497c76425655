//! The directory and the backup of a machine on disk. Each contains a whole database file, with its checksums and its
//! checkpoint.
//!
//! A later release of redb may place its pages differently, so these tests only read the samples.

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::*;
use crate::disk::{DiskMachine, OnDisk};
use crate::machine::Entry;
use crate::request_id::RequestId;
use crate::testing::Cluster;
use crate::testing::server::{EPOCH, file};
use crate::timestamp::Timestamp;

const WORDS: TableDefinition<u64, &str> = TableDefinition::new("words");

struct Words;

impl DiskMachine for Words {
    type Command = String;
    type Response = String;

    fn apply(tx: &WriteTransaction, word: String, entry: &Entry) -> Result<String, redb::Error> {
        tx.open_table(WORDS)?.insert(entry.index, word.as_str())?;
        Ok(word)
    }
}

fn new_cluster() -> Cluster<OnDisk<Words>> {
    Cluster::new(1, 0, OnDisk::new)
}

/// Proposes a word with a request id that is always the same, and checks the response.
fn add_once(cluster: &mut Cluster<OnDisk<Words>>, word: &str) {
    let id = RequestId::from_parts(Timestamp::after_epoch(EPOCH), [word.as_bytes()[0]; 10]);
    let ticket = cluster.propose_once(PID, id, word.into());
    assert_eq!(cluster.wait(ticket).unwrap(), word);
}

/// Returns a cluster with one request in its checkpoint, and one in the log after it.
fn filled_cluster() -> Cluster<OnDisk<Words>> {
    let mut cluster = new_cluster();
    add_once(&mut cluster, "checkpoint");
    cluster.request_snapshot(PID).unwrap();
    cluster.run(cluster.settings.peer_timeout());
    add_once(&mut cluster, "log");
    cluster
}

/// Checks that the server stores both words, and that a retry adds neither again.
fn assert_filled(cluster: &mut Cluster<OnDisk<Words>>) {
    assert_eq!(words(cluster), ["checkpoint", "log"]);
    add_once(cluster, "checkpoint");
    add_once(cluster, "log");
    assert_eq!(words(cluster), ["checkpoint", "log"]);
}

fn words(cluster: &mut Cluster<OnDisk<Words>>) -> Vec<String> {
    let words = cluster.read(PID, |tx| {
        let table = tx.open_table(WORDS).unwrap();
        let rows = table.iter().unwrap().map(Result::unwrap);
        rows.map(|(_, word)| word.value().to_owned()).collect()
    });
    words.unwrap()
}

#[test]
fn a_directory_on_disk_keeps_its_content_and_its_request_ids() {
    let directory = "directory-on-disk";
    if !path(directory).exists() {
        let mut cluster = filled_cluster();
        cluster.kill(PID);
        let disk = cluster.disk(PID);
        for name in disk.names() {
            assert_frozen(&format!("{directory}/{name}"), disk.content(&name).unwrap());
        }
    }
    let mut cluster = new_cluster();
    cluster.wipe(PID);
    for file in fs::read_dir(path(directory)).unwrap().map(Result::unwrap) {
        cluster.disk(PID).put(file.file_name().to_str().unwrap(), &fs::read(file.path()).unwrap());
    }
    cluster.start(PID);
    assert_filled(&mut cluster);
}

#[test]
fn a_backup_on_disk_keeps_its_content_and_its_request_ids() {
    let name = "backup-on-disk";
    if !path(name).exists() {
        assert_frozen(name, filled_cluster().backup(PID).unwrap());
    }
    let backup = fs::read(path(name)).unwrap();
    let mut cluster = new_cluster();
    cluster.rebuild(&file([PID]), PID, &backup);
    cluster.start(PID);
    assert_filled(&mut cluster);
}
