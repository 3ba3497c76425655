//! Runs the script `./cluster` and the shell blocks in `replication/docs/operating/` against real
//! servers, while clients write.
//!
//! The tests build `raft-kv`, `raftctl` and `examples/bookings`, unless `PROGRAMS` is a directory
//! that contains them.

mod advice;
mod changes;
mod diagnosis;
mod failed_copies;
mod http;
mod interruptions;
mod kubernetes;
mod large_backup;
mod load;
mod queue;
mod scheduled_backups;
mod sickness;
mod site;
mod team;
mod upgrades;
mod warnings;
mod work;

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;

use lab::process::run;
use load::{Client, Load};
use site::Site;

#[test]
fn only_a_restore_loses_answered_writes() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        for heading in ["First start", "Rolling restart", "Grow"] {
            operator.follow_and_check(heading);
        }
        assert_eq!(voters(site), [1, 2, 3, 4]);
        operator.follow_and_check("Shrink");
        assert_eq!(voters(site), [1, 2, 3]);

        site.lose_disk(3);
        for heading in ["Lost disk", "New addresses", "Rotate a key", "Diagnose"] {
            operator.follow_and_check(heading);
        }
        for heading in ["Certificates and tokens", "Secrets of your own", "Update the script"] {
            operator.follow_and_check(heading);
        }
        site.run(
            "on 1 'grep -z ^WEBHOOK_SECRET= /proc/$(systemctl show -P MainPID raft-kv)/environ'",
        );
        operator.follow("Fetch a scheduled backup");
        // No command of raft-kv panics, so this only reproduces the effect: all servers are down.
        for pid in 1..=3 {
            site.crash(pid);
        }
        site.run("cp $name next");
        operator.follow_and_check("Install the fix");

        operator.repair_snapshots();
        operator.reset_the_time();
        operator.return_to_a_backup();
        operator.lose_the_majority();
        assert_eq!(voters(site), [1, 2, 3]);

        // Other tests follow these.
        operator.followed.extend(["Full disks", "Keys", "Return to the old key"]);
        operator.followed.extend(["Promote a learner", "Replace a server"]);
        operator.followed.extend(changes::HEADINGS);
        operator.followed.extend(team::HEADINGS);
        operator.followed.extend(upgrades::HEADINGS);
        // `Site` implements its own version of this one, for any program.
        operator.followed.insert("The working directory");
        assert_eq!(operator.followed, site::procedures().map(|(heading, _)| heading).collect());
    });
}

#[test]
fn the_shipped_scripts_pass_shellcheck() {
    let templates = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/raftctl/templates");
    run(Command::new("shellcheck").args(["cluster", "NAME-backup"]).current_dir(templates))
        .unwrap();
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

#[test]
fn a_cluster_without_keys_can_get_them() {
    Site::with(|site| {
        site.run(
            r#"for pid in 1 2 3; do
                on $pid "useradd --system --user-group $name; mkdir /etc/$name; echo OPTIONS=--pid $pid >/etc/$name/options"
                cp $name machine-$pid/opt
            done
            sed -i.generated 's/--secret-key secret.key/--insecure-peers/' $name.service
            ./cluster push
            ./cluster start
            mv $name.service.generated $name.service"#,
        );
        let mut operator = Operator::new(site);
        operator.check();
        operator.follow_and_check("Keys");
        operator.follow_and_check("Rotate a key");
    });
}

#[test]
fn a_server_whose_new_key_was_revoked_returns_to_its_old_one() {
    Site::with(|site| {
        let mut operator = Operator::new(site);
        operator.follow_and_check("First start");
        // During the rotation, another operator reconfigures the cluster with an older file, which
        // revokes the new key.
        site.run("on 1 cp $config /tmp/older.json; echo patience=20 >>settings");
        let revoke = "on 1 raftctl -d /var/lib/raft-kv/data reconfigure /tmp/older.json";
        site.before_remote_command("systemctl restart", revoke);
        let errors = site.follow_to_failure("Rotate a key");
        assert!(errors.contains("in vain until server 3 is ready"), "{errors}");
        site.run("rm ssh-hook; echo patience=120 >>settings");
        diagnosis::await_diagnosis(site, "their key is not listed");
        // The recovery must work without a majority, because the cluster may need server 3 for one.
        site.crash(2);
        diagnosis::await_diagnosis(site, "no_quorum");
        operator.follow("Return to the old key");
        site.run("on 2 systemctl start $name && await 2 ready");
        operator.check();
        operator.follow_and_check("Rotate a key");
    });
}

struct Operator<'a> {
    site: &'a Site,
    load: Arc<Load>,
    /// The keys of the writes that must survive.
    answered: Vec<u64>,
    followed: BTreeSet<&'static str>,
}

impl<'a> Operator<'a> {
    fn new(site: &'a Site) -> Self {
        Self { site, load: Load::start(), answered: Vec::new(), followed: BTreeSet::new() }
    }

    fn repair_snapshots(&mut self) {
        for pid in 1..=3 {
            warnings::break_snapshots_of(self.site, pid);
        }
        warnings::await_warning(self.site, "snapshot_failed");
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
        self.follow("Back up");
        let _maybe_in_backup = self.load.take_answered();
        assert_eq!(Client::connect(1).unwrap().request(&["FLUSHALL"]).unwrap(), "+OK");
        self.follow("Restore");
        let _maybe_lost = self.load.take_answered();
        self.check();
    }

    /// The last check read from server 2, so that server holds all writes in `answered`.
    fn lose_the_majority(&mut self) {
        self.site.reinstall(1);
        self.site.lose_disk(3);
        self.follow("After the loss of a majority");
        let _maybe_lost = self.load.take_answered();
        self.check();
    }

    fn follow_and_check(&mut self, heading: &'static str) {
        self.follow(heading);
        self.check();
    }

    fn follow(&mut self, heading: &'static str) {
        self.site.follow(heading);
        self.followed.insert(heading);
    }

    fn check(&mut self) {
        self.answered.extend(self.load.take_answered());
        for pid in 1..=3 {
            Client::connect(pid).unwrap().assert_applied_once(&self.answered);
        }
        println!("all servers have the {} answered writes", self.answered.len());
    }
}

fn voters(site: &Site) -> Vec<u64> {
    voters_at(site, 1)
}

fn voters_at(site: &Site, machine: u32) -> Vec<u64> {
    let status = site.status(machine);
    let members = status["members"].as_array().unwrap().iter();
    let voters = members.filter(|member| member["voter"] == true);
    let mut pids: Vec<_> = voters.map(|member| member["pid"].as_u64().unwrap()).collect();
    pids.sort_unstable();
    pids
}
