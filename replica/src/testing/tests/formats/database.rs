//! The backup of a machine on disk. It has a whole database file, with its checksums and its checkpoint.
//!
//! A later release of redb may place its pages differently. So this test only reads the sample.

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::*;
use crate::machine::{DiskMachine, Entry, OnDisk};
use crate::testing::Cluster;
use crate::testing::server::file;

const WORDS: TableDefinition<u64, &str> = TableDefinition::new("words");

struct Words;

impl DiskMachine for Words {
    type Command = String;
    type Response = ();

    fn apply(tx: &WriteTransaction, word: String, entry: &Entry) -> Result<(), redb::Error> {
        tx.open_table(WORDS)?.insert(entry.index, word.as_str())?;
        Ok(())
    }
}

fn write_backup() -> Vec<u8> {
    let mut cluster = Cluster::new(1, 0, OnDisk::<Words>::new);
    let first = cluster.propose(PID, "checkpoint".into());
    cluster.wait(first).unwrap();
    cluster.request_snapshot(PID).unwrap();
    cluster.run(cluster.settings.peer_timeout());
    let second = cluster.propose(PID, "log".into());
    cluster.wait(second).unwrap();
    cluster.backup(PID).unwrap()
}

#[test]
fn a_database_keeps_its_content() {
    let name = "backup-on-disk";
    if !path(name).exists() {
        assert_frozen(name, write_backup());
    }
    let backup = fs::read(path(name)).unwrap();
    let mut cluster = Cluster::new(1, 0, OnDisk::<Words>::new);
    cluster.rebuild(&file([PID]), PID, &backup);
    cluster.start(PID);
    let words = cluster.read(PID, |tx| {
        let table = tx.open_table(WORDS).unwrap();
        let rows = table.iter().unwrap().map(Result::unwrap);
        rows.map(|(_, word)| word.value().to_owned()).collect::<Vec<_>>()
    });
    assert_eq!(words.unwrap(), ["checkpoint", "log"]);
}
