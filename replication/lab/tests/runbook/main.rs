//! Runs the playbooks and the shell blocks in `replication/docs/operating/` against real
//! servers, while clients write.
//!
//! The tests build `raft-kv`, `raftctl` and `examples/bookings`, unless `PROGRAMS` is a directory
//! that contains them. `ansible-playbook` must be in the `PATH`.

mod changes;
mod diagnosis;
mod http;
mod interruptions;
mod kubernetes;
mod large_backup;
mod load;
mod members;
mod queue;
mod refusals;
mod restores;
mod scheduled_backups;
mod settings;
mod sickness;
mod site;
mod team;
mod trust;
mod upgrades;
mod warnings;
mod work;

use std::fs;
use std::process::Command;
use std::sync::Arc;

use lab::process::run;
use load::{Client, Load};
use site::Site;

#[test]
fn raft_kv_keeps_its_writes_through_restarts_an_upgrade_and_a_rollback() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        site.assert_refused("deploy.yml", "needs -e bootstrap=true");
        operator.follow_and_check("First start");
        let output = site.play("deploy.yml");
        assert_eq!(site::machines_with("changed=0", &output), 3, "{output}");
        assert!(site.follow("Diagnose").contains("1 more voter may fail"));

        operator.follow_and_check("Secrets of your own");
        let environment = "on 1 'cat /proc/$(systemctl show -P MainPID raft-kv)/environ'";
        assert!(site.run(environment).contains("WEBHOOK_SECRET="));
        site.run("rm clients/environment");
        site.play("deploy.yml");
        assert!(!site.run(environment).contains("WEBHOOK_SECRET="));

        site.run("cp releases/$name-{1,2}; echo another release >>releases/$name-2");
        site.select_release(2);
        operator.follow_and_check("Roll out");
        site.run("on 3 cmp - /usr/local/bin/$name <releases/$name-2");
        site.select_release(1);
        site.follow_to_failure("After a majority", "has not applied the commands");
        operator.follow_and_check("After crashes");
        site.run("on 3 cmp - /usr/local/bin/$name <releases/$name-1");
    });
}

#[test]
fn failing_snapshots_and_wrong_clocks_cost_no_write() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        operator.follow_and_check("First start");
        operator.repair_snapshots();
        operator.reset_the_time();
    });
}

#[test]
fn only_an_old_backup_or_a_lost_majority_loses_answered_writes() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        operator.follow_and_check("First start");
        operator.return_to_a_backup();
        operator.lose_the_majority();
        assert_eq!(voters(site, 1), [1, 2, 3]);

        site.run("sed -i s/10.0.0./10.0.1./ inventory.yml");
        operator.follow_and_check("New addresses");
        assert_eq!(site.status(1)["members"][0]["url"], "tcp://10.0.1.1:4001");
    });
}

#[test]
fn a_test_names_each_procedure_of_the_book() {
    let mut sources = String::new();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runbook")).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            sources += &fs::read_to_string(path).unwrap();
        }
    }
    for (heading, _) in site::procedures() {
        assert!(sources.contains(&format!("(\"{heading}\"")), "no test follows {heading:?}");
    }
}

#[test]
fn the_script_for_scheduled_backups_passes_shellcheck() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/raftctl/templates/NAME-backup");
    run(Command::new("shellcheck").arg(script)).unwrap();
}

#[test]
fn deleting_keys_frees_full_disks() {
    Site::with(|site| {
        for pid in 1..=3 {
            site.run(&format!(
                "on {pid} mount --mkdir -t tmpfs -o size=200m tmpfs /var/lib/raft-kv"
            ));
        }
        let mut operator = Operator::new(site);
        operator.follow_and_check("First start");
        load::fill_until_refused("cache:");
        warnings::await_warning(site, "no_space");
        operator.follow_and_check("Full disks");
        warnings::await_no_warnings(site);
    });
}

struct Operator<'a> {
    site: &'a Site,
    load: Arc<Load>,
    /// The keys of the writes that must survive.
    answered: Vec<u64>,
}

impl<'a> Operator<'a> {
    fn new(site: &'a Site) -> Self {
        Self { site, load: Load::start(), answered: Vec::new() }
    }

    fn repair_snapshots(&mut self) {
        for pid in 1..=3 {
            warnings::break_snapshots_of(self.site, pid);
        }
        warnings::await_warning(self.site, "snapshot_failed");
        self.site.run("cp releases/$name-{1,2}; echo a fix >>releases/$name-2");
        self.site.select_release(2);
        self.site.follow_to_failure("Roll out", "the snapshot cannot be written");
        self.site.follow("Install the fix");
        self.follow_and_check("Snapshots fail");
        warnings::await_no_warnings(self.site);
    }

    fn reset_the_time(&mut self) {
        warnings::set_clocks_ahead_for_a_while(self.site);
        warnings::await_warning(self.site, "time_ahead");
        self.follow_and_check("Wrong clocks");
        warnings::await_no_warnings(self.site);
    }

    fn return_to_a_backup(&mut self) {
        self.site.follow("Back up");
        let _maybe_in_backup = self.load.take_answered();
        assert_eq!(Client::connect(1).unwrap().request(&["FLUSHALL"]).unwrap(), "+OK");
        self.site.run("head -c 200 backups/latest.backup >truncated.backup");
        self.site.assert_harmless("restore.yml -e backup=truncated.backup", "corrupt or truncated");

        let last_words = ["SET", "last", "words"];
        assert_eq!(Client::connect(1).unwrap().request(&last_words).unwrap(), "+OK");
        let output = self.site.follow("Restore");
        let (outage, _) = output.split_once("TASK [Wait until the server is ready").unwrap();
        assert!(!outage.contains("TASK [Fetch"), "a download has prolonged the outage: {output}");
        let saved = self.site.run("raftctl log backups/replaced-*");
        assert!(saved.contains("words"), "the dropped commands were not saved");
        let _maybe_lost = self.load.take_answered();
        self.check();
    }

    /// The last check read from server 2, so that server holds all writes in `answered`.
    fn lose_the_majority(&mut self) {
        self.site.reinstall(1);
        self.site.lose_disk(3);
        self.site.assert_refused("restore.yml", "only 1 of 3 voters");
        self.site.run("on 2 systemctl is-active $name");
        self.site.follow("After the loss of a majority");
        let _maybe_lost = self.load.take_answered();
        self.check();
    }

    fn follow_and_check(&mut self, heading: &str) {
        self.site.follow(heading);
        self.check();
    }

    fn check(&mut self) {
        self.answered.extend(self.load.take_answered());
        for pid in 1..=3 {
            Client::connect(pid).unwrap().assert_applied_once(&self.answered);
        }
        println!("all servers have the {} answered writes", self.answered.len());
    }
}

/// Returns the pids of the voters, as the server on this machine sees them.
fn voters(site: &Site, machine: u32) -> Vec<u64> {
    let status = site.status(machine);
    let members = status["members"].as_array().unwrap().iter();
    let voters = members.filter(|member| member["voter"] == true);
    let mut pids: Vec<_> = voters.map(|member| member["pid"].as_u64().unwrap()).collect();
    pids.sort_unstable();
    pids
}
