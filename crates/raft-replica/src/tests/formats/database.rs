//! The directory and the backup of a machine on disk. Each contains a whole database file, with its checksums and its
//! checkpoint.
//!
//! A later release of redb may place its pages differently, so these tests only read the samples.

use raft_cluster::Config;
use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::*;
use crate::backup;
use crate::data_directory;
use crate::disk::{DiskMachine, OnDisk};
use crate::id::MachineKind;
use crate::machine::Entry;
use crate::request_id::RequestId;
use crate::storage::{Owner, record};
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

/// Replaces the version that follows the magic of an identity or a backup.
fn raise_version(file: &mut [u8]) {
    const MAGIC_BYTES: usize = 8;
    let version = record::to_vec(&2_u32, 0);
    file[MAGIC_BYTES..][..version.len()].copy_from_slice(&version);
}

#[track_caller]
fn assert_names_the_version<T>(result: Result<T, impl ToString>) {
    let error = result.err().expect("the format is refused").to_string();
    assert!(error.contains("has format 2"), "{error}");
}

#[test]
fn a_database_of_another_format_is_refused_unchanged() {
    let mut cluster = filled_cluster();
    cluster.kill(PID);
    let disk = cluster.disk(PID);
    let database = disk.names().into_iter().find(|name| name.ends_with(".database")).unwrap();
    disk.corrupt(&database, |bytes| bytes.reverse());
    let owner = Owner {
        pid: PID,
        cluster_name: None,
        machine: MachineKind::OnDisk,
        new_member: MEMBER,
        listed_servers: 3,
    };

    // Under its own version, the server takes this database for corrupt, and rejoins as a new member.
    let same_version = disk.copy();
    data_directory::open(same_version.start_process(), &owner).unwrap();
    assert_ne!(same_version.content("identity"), disk.content("identity"));

    disk.corrupt("identity", |bytes| raise_version(bytes));
    let changes = disk.changes();
    assert_names_the_version(data_directory::open(disk.start_process(), &owner));
    assert_names_the_version(data_directory::inspect(disk.start_process()));
    assert_names_the_version(data_directory::compact(&disk.start_process()));
    assert_eq!(disk.changes(), changes);
}

#[test]
fn a_backup_of_another_format_is_refused_before_anything_is_written() {
    let mut bytes = filled_cluster().backup(PID).unwrap();
    raise_version(&mut bytes);
    assert_names_the_version(backup::verify(&bytes[..]));

    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    assert_names_the_version(backup::restore(&bytes[..], &directory, &Config::local(1), PID));
    assert!(!directory.exists());

    let exported = tempfile::tempfile().unwrap();
    assert_names_the_version(backup::export(&bytes[..], &exported));
    assert_eq!(exported.metadata().unwrap().len(), 0);
}
