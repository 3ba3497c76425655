//! Runs the example `documents` on real file systems whose devices flip bits.
//!
//! Each test mounts its own disk, so it needs root. It builds the programs, unless `PROGRAMS` is a
//! directory that contains them.

use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Result, bail};
use harness::{Site, wait_until};
use lab::process;
use replication_lab::disk::{BLOCK, Disk, FileSystem, evict};
use replication_lab::{http, programs};
use serde_json::{Value, json};
use service_harness::http::command;
use service_harness::{Cluster, ServiceSite};

const PIDS: [u32; 3] = [1, 2, 3];
const DOCUMENT_BYTES: usize = 100_000;

#[test]
fn a_server_rejoins_after_a_flipped_bit_on_ext4() -> Result<()> {
    rejoin_after_a_flipped_bit(FileSystem::Ext4)
}

#[test]
fn a_server_rejoins_after_a_flipped_bit_on_btrfs() -> Result<()> {
    rejoin_after_a_flipped_bit(FileSystem::Btrfs)
}

fn rejoin_after_a_flipped_bit(file_system: FileSystem) -> Result<()> {
    let mut documents = Documents::start(file_system)?;
    documents.put(0..20);
    documents.raftctl(1, &["snapshot"])?;
    documents.cluster.kill(1)?;
    let snapshot = documents.flip_bit("snapshot", 10)?;

    documents.cluster.start(1)?;
    documents.assert_has(1, 0..20);
    wait_until(|| !snapshot.exists());
    Ok(())
}

/// Readahead fails for the intact neighbors of an unreadable block too.
#[test]
fn a_backup_has_all_commands_before_a_flipped_bit_in_the_log() -> Result<()> {
    for file_system in [FileSystem::Ext4, FileSystem::Btrfs] {
        let mut documents = Documents::start(file_system)?;
        documents.put(0..8);
        documents.cluster.kill(1)?;
        documents.flip_bit("log", 6)?;

        documents.raftctl(1, &["backup", "backup"])?;
        let backup = String::from_utf8_lossy(&fs::read(documents.cluster.site().path("backup"))?)
            .into_owned();
        // The damaged block also holds the end of document 5, which may therefore be lost.
        let keys = (0..8).filter(|&key| key != 5 && backup.contains(&word(key)));
        assert_eq!(keys.collect::<Vec<_>>(), [0, 1, 2, 3, 4], "{file_system:?}");
    }
    Ok(())
}

/// Three servers, each with a disk of its own.
struct Documents {
    cluster: Cluster,
    programs: PathBuf,
    /// Dropped after the servers.
    disks: Vec<Disk>,
}

impl Documents {
    fn start(file_system: FileSystem) -> Result<Self> {
        let programs = programs::documents_and_raftctl()?;
        process::isolate_mounts()?;
        let disks: Vec<_> = PIDS.iter().map(|_| Disk::with(file_system)).collect::<Result<_>>()?;
        let site = Site::with_clients(3);
        site.set_info("folder", |pid| json!(disks[pid as usize - 1].root().join("data")));
        let program = programs.join("examples/documents");
        let mut cluster =
            Cluster::new(site, move |site, pid| site.server_command(&program, pid, &[]));
        cluster.start_all()?;
        Ok(Self { cluster, programs, disks })
    }

    fn raftctl(&self, pid: u32, arguments: &[&str]) -> Result<()> {
        let mut command = self.cluster.site().command(self.programs.join("raftctl"));
        command.args(["--timeout", "1m", "--directory"]).arg(self.cluster.folder(pid));
        process::run(command.args(arguments)).map(drop)
    }

    /// Repeats a command until it succeeds. Applying one twice does no harm here.
    fn propose(&self, body: &Value) {
        wait_until(|| command(body).send(&self.cluster.url(1)).status == 200);
    }

    fn put(&self, keys: Range<u32>) {
        for key in keys {
            self.propose(&json!({"Put": {"key": key.to_string(), "value": document(key)}}));
        }
    }

    /// Returns the answer to a linearizable query, or `None` if the query fails.
    fn get(&self, pid: u32, key: u32) -> Option<Value> {
        let request = http::agent().post(format!("{}/v1/query", self.cluster.url(pid)));
        let query = json!({"Get": {"key": key.to_string()}}).to_string();
        let mut response = request.content_type("application/json").send(query).ok()?;
        serde_json::from_str(&response.body_mut().read_to_string().ok()?).ok()
    }

    /// Flips a bit within a document, in the file of server 1 that has this extension. Returns the
    /// file.
    fn flip_bit(&self, extension: &str, key: u32) -> Result<PathBuf> {
        let word = word(key);
        let has_word = |block: &&[u8]| block.windows(word.len()).any(|it| it == word.as_bytes());
        for entry in fs::read_dir(self.cluster.folder(1))? {
            let path = entry?.path();
            if path.extension() != Some(OsStr::new(extension)) {
                continue;
            }
            // The first block also contains what precedes the document, so no other file has it.
            if let Some(block) = fs::read(&path)?.chunks(BLOCK).find(has_word) {
                self.disks[0].flip_bit(block)?;
                evict(&path)?;
                return Ok(path);
            }
        }
        bail!("no {extension} contains document {key}")
    }

    #[track_caller]
    fn assert_has(&self, pid: u32, keys: Range<u32>) {
        for key in keys {
            let answer = harness::poll("an answer", || self.get(pid, key), Option::is_some);
            assert!(answer == Some(json!(document(key))), "document {key} is wrong");
        }
    }
}

fn word(key: u32) -> String {
    format!("<document {key}>")
}

fn document(key: u32) -> String {
    let word = word(key);
    word.repeat(DOCUMENT_BYTES / word.len())
}
