//! Servers on x86-64 and on aarch64 form one cluster, take over each other's data directories, and
//! restore each other's backups.
//!
//! `./mixed-platforms` builds the programs for aarch64, names their directory in `ARM_PROGRAMS`,
//! and lets them run under QEMU.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use harness::{Site, free_address, poll};
use lab::process::run;
use parking_lot::Mutex;
use replication_lab::programs::documents_and_raftctl;
use replication_lab::service::PIDS;
use serde_json::{Value, json};
use service_harness::http::{Request, command, query};
use service_harness::{Cluster, ServiceSite};

#[test]
#[ignore = "needs programs for aarch64; `./mixed-platforms` runs it"]
fn servers_on_x86_and_arm_share_a_cluster_and_their_files() -> Result<()> {
    let x86 = &documents_and_raftctl()?;
    let arm = &PathBuf::from(env::var_os("ARM_PROGRAMS").context("ARM_PROGRAMS is not set")?);
    let mut mixed = Mixed::new();

    mixed.start([x86, arm, x86])?;
    for (leader, step) in [(1, "x86 leads"), (2, "ARM leads")] {
        mixed.raftctl(arm, 1, &format!("transfer-leader {leader}"))?;
        mixed.write_and_check(x86, step)?;
        mixed.raftctl(arm, leader, "snapshot")?;
    }

    mixed.write_and_check(x86, "commands follow the snapshots")?;
    mixed.cluster.kill_all()?;
    mixed.start([arm, x86, x86])?;
    mixed.write_and_check(x86, "each platform continues in the other's directory after SIGKILL")?;

    for (source, target, step) in [(arm, x86, "x86 restores"), (x86, arm, "ARM restores")] {
        mixed.raftctl(source, 1, "backup moved.backup")?;
        for pid in PIDS {
            mixed.cluster.wipe(pid)?;
        }
        mixed.raftctl(
            target,
            1,
            "restore moved.backup --config config.json --pid 1 --allow-replay",
        )?;
        fs::remove_file(mixed.cluster.site().path("moved.backup"))?;
        mixed.start([target, source, x86])?;
        mixed.write_and_check(x86, step)?;
    }
    Ok(())
}

/// Three servers of the example `documents`, with keys.
struct Mixed {
    cluster: Cluster,
    /// For each server, the directory with the programs of its platform.
    platforms: Arc<Mutex<[PathBuf; 3]>>,
    written: BTreeMap<String, String>,
}

impl Mixed {
    fn new() -> Self {
        let site = Site::with_clients(3).with_keys();
        site.edit_entries(|_, entry| entry["url"] = json!(free_address()));
        // Unoptimized code under QEMU is slow.
        site.set_info("election_timeout_ms", |_| json!(2_000));
        let platforms = Arc::<Mutex<[PathBuf; 3]>>::default();
        let current = Arc::clone(&platforms);
        let cluster = Cluster::new(site, move |site, pid| {
            let program = current.lock()[pid as usize - 1].join("examples/documents");
            site.server_command(program, pid, &[])
        });
        Self { cluster, platforms, written: BTreeMap::new() }
    }

    fn start(&mut self, platforms: [&PathBuf; 3]) -> Result<()> {
        *self.platforms.lock() = platforms.map(PathBuf::clone);
        self.cluster.start_all()?;
        self.cluster.settle()?;
        Ok(())
    }

    fn raftctl(&self, platform: &Path, pid: u32, arguments: &str) -> Result<String> {
        let mut raftctl = self.cluster.site().command(platform.join("raftctl"));
        run(raftctl.arg("-d").arg(self.cluster.folder(pid)).args(arguments.split(' ')))
    }

    /// Writes documents through all servers, and checks that each server has every document that
    /// was ever written.
    fn write_and_check(&mut self, native: &Path, step: &str) -> Result<()> {
        let urls = self.cluster.urls();
        for (number, url) in urls.iter().cycle().take(12).enumerate() {
            let key = format!("{step} {number}");
            let value = "é".repeat(number * number * 20);
            send(&command(&json!({"Put": {"key": key, "value": value}})), url);
            self.written.insert(key, value);
        }
        for url in &urls {
            assert_eq!(send(&query(&json!("Count")), url), self.written.len());
            for (key, value) in &self.written {
                assert_eq!(send(&query(&json!({"Get": {"key": key}})), url), *value);
            }
        }
        let status = self.raftctl(native, 1, "status --json")?;
        ensure!(!status.contains("diverged"), "{status}");
        println!("ok: {step}");
        Ok(())
    }
}

/// Repeats a request until it succeeds. A repeated `Put` changes nothing.
fn send(request: &Request, url: &str) -> Value {
    poll("a response", || request.send(url), |response| response.status == 200).json()
}
