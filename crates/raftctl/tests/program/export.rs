//! `export`, with the samples of a machine on disk. They store one word in the checkpoint, and one in the log after it.

use std::fs;
use std::path::Path;

use harness::Site;
use raft_replica::redb::{ReadOnlyDatabase, ReadableDatabase, ReadableTable, TableDefinition};

use crate::support::Operate;

const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../raft-replica/tests/formats/1");
const WORDS: TableDefinition<u64, &str> = TableDefinition::new("words");

fn words(path: &Path) -> Vec<String> {
    let database = ReadOnlyDatabase::open(path).unwrap();
    let table = database.begin_read().unwrap().open_table(WORDS).unwrap();
    table.iter().unwrap().map(|row| row.unwrap().1.value().to_owned()).collect()
}

#[test]
fn a_backup_and_a_stopped_server_give_a_plain_database() {
    let site = Site::of(&[1]);
    let samples = Path::new(SAMPLES);
    fs::copy(samples.join("backup-on-disk"), site.path("backup")).unwrap();
    fs::create_dir(site.data(1)).unwrap();
    for file in fs::read_dir(samples.join("directory-on-disk")).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), site.data(1).join(file.file_name())).unwrap();
    }

    for source in ["backup", "1"] {
        let name = format!("{source}.redb");
        site.expect(&format!("export {source} --to {name}"), 1, "lacks 1 later command");
        assert!(!site.path(&name).exists());
        let command = format!("export {source} --to {name} --allow-incomplete");
        site.expect(&command, 0, "has the state at index");
        assert_eq!(words(&site.path(&name)), ["checkpoint"]);
        site.expect(&command, 1, "it exists already");
    }
}

#[test]
fn a_machine_in_memory_has_nothing_to_export() {
    let site = Site::of(&[1]);
    let server = site.start(1);
    server.propose(&1).unwrap();
    site.expect("-d 1 export --to plain.redb", 1, "belongs to a machine in memory");
}
