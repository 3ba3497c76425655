//! Revocations, backups and restores beside a machine that is dead, or sick in one of several ways.
//!
//! The sick machine is always the first, which the playbooks would otherwise prefer.

use harness::poll;

use crate::queue::{SCRIPT, SHOP, assert_jobs, enqueue, query_as, with_queue};
use crate::site::Site;
use crate::voters;

#[test]
fn a_machine_that_misses_a_revocation_and_a_restore_must_rejoin() {
    with_queue(|site| {
        enqueue("first");
        site.run("on 1 systemctl stop sshd");
        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        site.follow_to_failure("Certificates and tokens", "UNREACHABLE");
        await_revocation(site, &[2, 3]);
        site.follow_to_failure("Back up", "UNREACHABLE");
        site.run("raftctl log backups/latest.backup | grep first");

        let processes = site.processes();
        site.assert_refused("restore.yml", "waiting for 10.0.0.1:4001 to stop");
        assert_eq!(site.processes(), processes);
        site.crash(1);
        site.assert_refused("restore.yml", "UNREACHABLE");
        enqueue("second");

        // The log of the former cluster must not replace the new one.
        site.run("power-cycle 1");
        site.assert_refused("deploy.yml", "run rejoin.yml -e server=10.0.0.1");
        site.play("restore.yml");
        assert_eq!(voters(site, 1), [1, 2, 3]);
        assert_jobs(&["first", "second"]);
        assert!(query_as(site, 1, SHOP).contains("second"));
        await_revocation(site, &[1, 2, 3]);
    });
}

#[test]
fn a_read_only_or_full_disk_hinders_no_revocation_backup_or_restore() {
    with_queue(|site| {
        enqueue("kept");
        site.run(&format!(
            "on 1 mount --bind -o ro /etc /etc
            sed -i /{SCRIPT}/d clients/tokens"
        ));
        site.follow_to_failure("Certificates and tokens", "10.0.0.1");
        await_revocation(site, &[2, 3]);

        // The server stays ready, but no backup fits beside its directory.
        site.run(
            "on 1 'mount --bind /var/lib/jobs/data /mnt
                mount -t tmpfs -o size=4k tmpfs /var/lib/jobs
                mount --mkdir --bind /mnt /var/lib/jobs/data
                cat /dev/zero >/var/lib/jobs/filler || true'",
        );
        site.follow_to_failure("Back up", "No space left on device");
        site.run("raftctl log backups/latest.backup | grep kept");

        site.crash(1);
        site.play("restore.yml --limit '!10.0.0.1'");
        assert_eq!(voters(site, 2), [2, 3]);
        assert_jobs(&["kept"]);
    });
}

#[test]
fn a_machine_that_hangs_does_not_prevent_a_revocation() {
    with_queue(|site| {
        site.run(&format!(
            r"printf '#!/bin/sh\nsleep infinity\n' | install /dev/stdin machine-1/programs/hang
            on 1 mount --bind /usr/local/bin/hang /usr/bin/install
            sed -i /{SCRIPT}/d clients/tokens"
        ));
        // Some other machine reaches this step while the first one still hangs in an earlier one.
        site.interrupt("deploy.yml", "Install the secrets");
        site.run(&format!(
            "grep {SCRIPT} machine-1/etc/$name/clients/tokens
            test $(cat machine-[23]/etc/$name/clients/tokens | grep --count {SCRIPT}) -lt 2"
        ));

        site.run("on 1 mount --bind /usr/local/bin/hang /usr/bin/sudo");
        site.follow_to_failure("Certificates and tokens", "fatal: [10.0.0.1]");
        await_revocation(site, &[2, 3]);
    });
}

pub fn await_revocation(site: &Site, machines: &[u32]) {
    for &machine in machines {
        let query = || query_as(site, machine, SCRIPT);
        poll("the revocation", query, |answer| answer.contains("unauthorized"));
    }
}
