//! Measures the backup and the restore of a large state.

use std::time::Instant;

use crate::Operator;
use crate::load::{Client, Load, fill};
use crate::site::Site;

const STATE_BYTES: usize = 1 << 30;

#[test]
fn backup_of_one_gib_takes_little_memory_and_causes_no_election() {
    Site::with(|site| {
        site.follow("First start");
        fill(STATE_BYTES);
        site.run("for pid in 1 2 3; do await $pid ready; ctl $pid snapshot; done");
        let load = Load::start();
        let mut answered = load.take_answered();
        let before = site.status(1);
        let leader = before["leader"].as_u64().unwrap();

        for command in ["snapshot", "backup /var/backups/large", "inspect /var/backups/large"] {
            measure(site, leader, command);
        }

        answered.extend(load.take_answered());
        println!("{} writes were answered meanwhile", answered.len());
        Client::connect(1).unwrap().assert_applied_once(&answered);
        assert_eq!(site.status(1)["term"], before["term"]);
        let bytes = site.run(&format!("wc -c <machine-{leader}/var/backups/large"));
        assert!(bytes.trim().parse::<usize>().unwrap() > STATE_BYTES);
    });
}

#[test]
fn a_restore_of_200_mb_keeps_every_answered_write() {
    const BYTES: usize = 200 << 20;
    Site::with(|site| {
        let mut operator = Operator::new(site);
        site.follow("First start");
        site.play("restore.yml");
        operator.check();
        println!("an empty state: no write for {:.1?}", operator.load.take_longest_pause());

        fill(BYTES);
        site.run("for pid in 1 2 3; do await $pid ready; ctl $pid snapshot; done");
        operator.check();
        operator.load.take_longest_pause();
        site.play("restore.yml");
        operator.check();
        println!("200 MB: no write for {:.1?}", operator.load.take_longest_pause());

        let saved = site.run("wc -c <$(ls backups/replaced-* | tail -n 1)");
        assert!(saved.trim().parse::<usize>().unwrap() > BYTES);
        let length = Client::connect(3).unwrap().request(&["STRLEN", "large:12000"]).unwrap();
        assert_eq!(length, ":16384");
    });
}

/// Runs `raftctl`, prints its time, and checks its peak memory.
fn measure(site: &Site, pid: u64, command: &str) {
    let started = Instant::now();
    site.run(&format!("on {pid} /usr/bin/time -f %M -o /var/peak raftctl -d $data {command}"));
    let seconds = started.elapsed().as_secs_f64();
    let peak_kib: u64 = site.run(&format!("cat machine-{pid}/var/peak")).trim().parse().unwrap();
    println!("{command}: {seconds:.2} s, {peak_kib} KiB");
    assert!(peak_kib < 64 << 10);
}
