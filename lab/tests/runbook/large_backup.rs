//! Measures the backup of a large state.

use std::time::Instant;

use crate::load::{Client, Load, fill};
use crate::site::Site;

const STATE_BYTES: usize = 1 << 30;
const ROUNDS: usize = 3;

#[test]
fn backup_of_one_gib_is_quick_and_causes_no_election() {
    Site::with(|site| {
        site.follow("First start");
        fill(STATE_BYTES);
        site.run("for pid in $(pids); do await $pid ready; ctl $pid snapshot; done");
        let load = Load::start();
        let mut answered = load.take_answered();
        let before = site.status(1);
        let leader = before["leader"].as_u64().unwrap();

        let mut ratios = [(); ROUNDS].map(|()| compare_backup_with_snapshot(site, leader));

        answered.extend(load.take_answered());
        println!("{} writes were answered meanwhile", answered.len());
        Client::connect(1).unwrap().assert_applied_once(&answered);
        assert_eq!(site.status(1)["term"], before["term"]);
        ratios.sort_by(f64::total_cmp);
        assert!(ratios[ROUNDS / 2] < 2.0, "a backup takes {ratios:?} times as long as a snapshot");
    });
}

/// Returns the time of a backup, divided by that of a snapshot.
fn compare_backup_with_snapshot(site: &Site, pid: u64) -> f64 {
    let snapshot = measure(site, pid, "snapshot");
    let backup = measure(site, pid, "backup /var/backups/large");
    measure(site, pid, "inspect /var/backups/large");
    let bytes = site.run(&format!("cd kv-{pid}/var/backups; wc -c <large; rm large"));
    assert!(bytes.trim().parse::<usize>().unwrap() > STATE_BYTES);
    backup / snapshot
}

/// Runs `raftctl`, checks its peak memory, and returns its time in seconds.
fn measure(site: &Site, pid: u64, command: &str) -> f64 {
    let started = Instant::now();
    site.run(&format!("ssh kv-{pid} /usr/bin/time -f %M -o /var/peak raftctl -d $data {command}"));
    let seconds = started.elapsed().as_secs_f64();
    let peak_kib: u64 = site.run(&format!("cat kv-{pid}/var/peak")).trim().parse().unwrap();
    println!("{command}: {seconds:.2} s, {peak_kib} KiB");
    assert!(peak_kib < 64 << 10);
    seconds
}
