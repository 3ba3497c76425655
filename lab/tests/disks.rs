//! Runs the example `documents` on real file systems whose devices fail writes and flip bits.
//!
//! Each test mounts its own disk, so it needs root. It builds the programs, unless `PROGRAMS` is a directory that
//! contains them.

use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result};
use harness::http::command;
use harness::{Server, Site, wait_until};
use lab::disk::{BLOCK, Disk, FileSystem, evict};
use lab::{http, process};
use serde_json::{Value, json};

const PIDS: [u32; 3] = [1, 2, 3];
const DOCUMENT_BYTES: usize = 100_000;

#[test]
fn a_failed_writeback_on_all_servers_gives_no_wrong_answer_and_costs_no_member() -> Result<()> {
    // These documents exceed the write buffer of redb, but cause no checkpoint.
    const KEYS: Range<u32> = 0..200;
    let mut cluster = Cluster::start(FileSystem::Ext4)?;
    // The third version overwrites the pages of the first one.
    for version in 1..=3 {
        cluster.checkpoint()?;
        cluster.put(KEYS, version);
    }
    let databases = cluster.databases()?;
    for pid in PIDS {
        assert_eq!(cluster.get(pid, KEYS.end - 1), Some(json!(document(KEYS.end - 1, 3))));
    }

    for (disk, database) in cluster.disks.iter().zip(&databases) {
        disk.fail_writeback(database)?;
        evict(database)?;
    }
    cluster.query_until_restarted(&PIDS, KEYS, 3);

    assert_eq!(cluster.databases()?, databases, "a server has become a new member");
    for pid in PIDS {
        cluster.assert_has(pid, KEYS, 3);
    }
    Ok(())
}

#[test]
fn a_server_rejoins_after_a_flipped_bit_on_ext4() -> Result<()> {
    rejoin_after_a_flipped_bit(FileSystem::Ext4)
}

#[test]
fn a_server_rejoins_after_a_flipped_bit_on_btrfs() -> Result<()> {
    rejoin_after_a_flipped_bit(FileSystem::Btrfs)
}

fn rejoin_after_a_flipped_bit(file_system: FileSystem) -> Result<()> {
    let mut cluster = Cluster::start(file_system)?;
    cluster.put(0..20, 1);
    cluster.checkpoint()?;
    let corrupt = cluster.flip_bit(10)?;

    cluster.query_until_restarted(&[1], 0..20, 1);
    cluster.assert_has(1, 0..20, 1);
    wait_until(|| !corrupt.exists());
    Ok(())
}

#[test]
fn a_flipped_bit_in_a_deleted_document_harms_nothing() -> Result<()> {
    for file_system in [FileSystem::Ext4, FileSystem::Btrfs] {
        let mut cluster = Cluster::start(file_system)?;
        cluster.put(0..40, 1);
        cluster.checkpoint()?;
        // Readahead takes the free pages along with their used neighbors.
        for key in (30..40).step_by(2) {
            cluster.propose(&json!({"Delete": {"key": key.to_string()}}));
        }
        cluster.checkpoint()?;
        let database = cluster.flip_bit(34)?;

        cluster.assert_has(1, 0..1, 1);
        cluster.raftctl(1, &["backup", "backup"])?;
        let backup = String::from_utf8_lossy(&fs::read(cluster.site.path("backup"))?).into_owned();
        assert!(backup.contains(&word(35, 1)) && !backup.contains(&word(34, 1)));
        assert_eq!(cluster.database(1)?, database);
    }
    Ok(())
}

/// Three servers, each with a disk of its own.
struct Cluster {
    servers: [Server; 3],
    site: Site,
    programs: PathBuf,
    /// Dropped after the servers.
    disks: Vec<Disk>,
}

impl Cluster {
    fn start(file_system: FileSystem) -> Result<Self> {
        let programs = process::documents_and_raftctl()?;
        process::isolate_mounts()?;
        let disks: Vec<_> = PIDS.iter().map(|_| Disk::with(file_system)).collect::<Result<_>>()?;
        let site = Site::with_clients(3);
        site.set_info("folder", |pid| json!(disks[pid as usize - 1].root().join("data")));
        let servers = site.start_service(programs.join("examples/documents"), PIDS, &[]);
        Ok(Self { servers, site, programs, disks })
    }

    fn server(&mut self, pid: u32) -> &mut Server {
        &mut self.servers[pid as usize - 1]
    }

    fn folder(&self, pid: u32) -> PathBuf {
        self.disks[pid as usize - 1].root().join("data")
    }

    /// Returns the path of a server's database. It begins with the id of the member.
    fn database(&self, pid: u32) -> Result<PathBuf> {
        let mut paths = fs::read_dir(self.folder(pid))?.flatten().map(|entry| entry.path());
        paths.find(|path| path.extension() == Some(OsStr::new("database"))).context("no database")
    }

    fn databases(&self) -> Result<Vec<PathBuf>> {
        PIDS.into_iter().map(|pid| self.database(pid)).collect()
    }

    fn raftctl(&self, pid: u32, arguments: &[&str]) -> Result<()> {
        let mut command = self.site.command(self.programs.join("raftctl"));
        command.args(["--timeout", "1m", "--directory"]).arg(self.folder(pid));
        process::run(command.args(arguments)).map(drop)
    }

    /// Takes a checkpoint with all commands on each server.
    fn checkpoint(&mut self) -> Result<()> {
        for pid in PIDS {
            wait_until(|| self.get(pid, 0).is_some());
            self.raftctl(pid, &["snapshot"])?;
        }
        Ok(())
    }

    /// Repeats a command until it succeeds. Applying one twice does no harm here.
    fn propose(&self, body: &Value) {
        wait_until(|| command(body).send(&self.servers[0].url).status == 200);
    }

    fn put(&self, keys: Range<u32>, version: u32) {
        for key in keys {
            self.propose(
                &json!({"Put": {"key": key.to_string(), "value": document(key, version)}}),
            );
        }
    }

    /// Returns the answer to a linearizable query, or `None` if the query fails.
    fn get(&mut self, pid: u32, key: u32) -> Option<Value> {
        let request = http::agent().post(format!("{}/v1/query", self.server(pid).url));
        let query = json!({"Get": {"key": key.to_string()}}).to_string();
        let mut response = request.content_type("application/json").send(query).ok()?;
        serde_json::from_str(&response.body_mut().read_to_string().ok()?).ok()
    }

    /// Stops server 1, flips a bit within the first version of a document, and starts the server. Returns its database.
    fn flip_bit(&mut self, key: u32) -> Result<PathBuf> {
        self.server(1).process.kill();
        let database = self.database(1)?;
        // The first block of the page starts with a header, so no block of the log is equal to it.
        let content = fs::read(&database)?;
        let word = word(key, 1);
        let has_word = |block: &&[u8]| block.windows(word.len()).any(|it| it == word.as_bytes());
        let block = content.chunks(BLOCK).find(has_word).context("the document is missing")?;
        self.disks[0].flip_bit(block)?;
        evict(&database)?;
        self.server(1).restart();
        Ok(database)
    }

    #[track_caller]
    fn assert_has(&mut self, pid: u32, keys: Range<u32>, version: u32) {
        for key in keys {
            let answer = harness::poll("an answer", || self.get(pid, key), Option::is_some);
            assert!(answer == Some(json!(document(key, version))), "document {key} is wrong");
        }
    }

    /// Queries the documents in turn, until each of these servers stops and is restarted. A query may fail, but no
    /// answer may be wrong.
    #[track_caller]
    fn query_until_restarted(&mut self, pids: &[u32], keys: Range<u32>, version: u32) {
        let mut keys = keys.cycle();
        let mut waiting = pids.to_vec();
        wait_until(|| {
            let key = keys.next().expect("there are keys");
            waiting.retain(|&pid| {
                let is_right = self.get(pid, key).is_none_or(|it| it == document(key, version));
                assert!(is_right, "server {pid} gives a wrong answer for document {key}");
                let has_stopped = self.server(pid).process.exit_status().is_some();
                if has_stopped {
                    self.server(pid).restart();
                }
                !has_stopped
            });
            waiting.is_empty()
        });
    }
}

fn word(key: u32, version: u32) -> String {
    format!("<document {key} version {version}>")
}

fn document(key: u32, version: u32) -> String {
    let word = word(key, version);
    word.repeat(DOCUMENT_BYTES / word.len())
}
