//! Runs the shell blocks of the runbook in `docs/operating/` against `raft-kv`, while clients write.
//!
//! The tests build `raft-kv`, `raftctl` and `examples/bookings`, unless `PROGRAMS` is a directory that contains them.

mod changes;
mod diagnosis;
mod failed_copies;
mod http;
mod large_backup;
mod load;
mod queue;
mod scheduled_backups;
mod site;
mod upgrades;
mod warnings;

use std::collections::BTreeSet;
use std::sync::Arc;

use load::{Client, Load};
use site::Site;

#[test]
fn only_a_restore_loses_answered_writes() {
    Site::with(|site| {
        let mut trial = Trial::new(site);
        for heading in ["First start", "Rolling restart", "Roll out", "Finish", "Grow"] {
            trial.follow_and_check(heading);
        }
        assert_eq!(voters(site), [1, 2, 3, 4]);
        trial.follow_and_check("Shrink");
        assert_eq!(voters(site), [1, 2, 3]);

        site.lose_disk(3);
        for heading in ["Lost disk", "New addresses", "Rotate a key", "Diagnose"] {
            trial.follow_and_check(heading);
        }
        trial.follow_and_check("Certificates and tokens");
        // No command of raft-kv panics, so this only reproduces the effect: all servers are down.
        for pid in 1..=3 {
            site.crash(pid);
        }
        trial.follow_and_check("Install the fix");

        trial.repair_snapshots();
        trial.reset_the_time();
        trial.return_to_a_backup();
        trial.lose_the_majority();
        assert_eq!(voters(site), [1, 2, 3]);

        // Each script begins with the first of these. The next tests follow the others.
        trial.followed.extend(["Prepare", "Full disks", "Keys", "Scheduled backups"]);
        trial.followed.insert("Return to the old key");
        trial.followed.extend(changes::HEADINGS);
        trial.followed.extend(upgrades::HEADINGS);
        // `Site` implements its own version of this one, for any program.
        trial.followed.insert("The working directory");
        assert_eq!(trial.followed, site::procedures().map(|(heading, _)| heading).collect());
    });
}

#[test]
fn deleting_keys_cures_full_disks() {
    Site::with(|site| {
        for pid in 1..=3 {
            site.run(&format!(
                "ssh server-{pid} mount --mkdir -t tmpfs -o size=200m tmpfs /var/lib/raft-kv"
            ));
        }
        let mut trial = Trial::new(site);
        trial.follow_and_check("First start");
        load::fill_until_refused("cache:");
        warnings::await_warning(site, "no_space");
        trial.follow_and_check("Full disks");
        warnings::await_no_warnings(site);
    });
}

#[test]
fn a_cluster_without_keys_can_get_them() {
    Site::with(|site| {
        site.run(
            r#"for pid in $(pids); do
                set_up_machine $pid
                sed -i 's/--secret-key secret.key/--insecure-peers/' server-$pid/etc/systemd/system/$name.service
                ssh server-$pid "systemctl daemon-reload && systemctl start $name"
            done
            for pid in $(pids); do await $pid ready; done"#,
        );
        let mut trial = Trial::new(site);
        trial.check();
        trial.follow_and_check("Keys");
        trial.follow_and_check("Rotate a key");
    });
}

#[test]
fn a_server_whose_new_key_was_revoked_returns_to_its_old_one() {
    Site::with(|site| {
        let mut trial = Trial::new(site);
        trial.follow_and_check("First start");
        // During the rotation, another operator reconfigures the cluster with an older file, which revokes the new key.
        site.run(
            r#"ssh server-1 cp $config /tmp/older.json
            ctl 1 member update 3 --add-key $(new_key 3) --config $config
            share_config 1
            ctl 1 reconfigure /tmp/older.json
            use_new_key 3
            ssh server-3 systemctl restart $name"#,
        );
        diagnosis::await_diagnosis(site, "their key is not listed");
        // The recovery must work without a majority, because the cluster may need server 3 for one.
        site.crash(2);
        diagnosis::await_diagnosis(site, "no_quorum");
        trial.follow("Return to the old key");
        site.run("ssh server-2 systemctl start $name && await 2 ready");
        trial.check();
        trial.follow_and_check("Rotate a key");
    });
}

struct Trial<'a> {
    site: &'a Site,
    load: Arc<Load>,
    /// The keys of the writes that must survive.
    answered: Vec<u64>,
    followed: BTreeSet<&'static str>,
}

impl<'a> Trial<'a> {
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
        self.check();
        self.follow("Wrong clocks");
        let _maybe_lost = self.load.take_answered();
        self.check();
        warnings::await_no_warnings(self.site);
    }

    fn return_to_a_backup(&mut self) {
        self.follow("Back up");
        let _maybe_in_backup = self.load.take_answered();
        assert_eq!(Client::connect(1).unwrap().request(&["FLUSHALL"]).unwrap(), "+OK");
        self.restore();
    }

    /// The last check read from server 2, so that server holds all writes in `answered`.
    fn lose_the_majority(&mut self) {
        self.site.lose_disk(1);
        self.site.lose_disk(3);
        self.follow("After the loss of a majority");
        // The keys of the lost machines are gone too.
        self.site.run(
            "jq 'del(.object.Servers[].public_key)' config.json >config.new
            mv config.new config.json
            create_keys",
        );
        self.restore();
    }

    fn restore(&mut self) {
        self.follow("Restore");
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
    let status = site.status(1);
    let members = status["members"].as_array().unwrap().iter();
    let voters = members.filter(|member| member["voter"] == true);
    let mut pids: Vec<_> = voters.map(|member| member["pid"].as_u64().unwrap()).collect();
    pids.sort_unstable();
    pids
}
