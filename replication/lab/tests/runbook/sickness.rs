//! The commands for emergencies, beside a machine that is sick in one of several ways.
//!
//! The sick machine is always the first, which the script would otherwise prefer.

use harness::poll;

use crate::queue::{CORRECTED, SCRIPT, assert_jobs, enqueue, query_as, stage_release, with_queue};
use crate::site::Site;

#[test]
fn a_read_only_disk_hinders_no_emergency() {
    with_upgraded_queue(|site| {
        site.make_read_only(1);
        assert!(site.run("./cluster status 2>&1").contains("cannot write to its disk"));
        try_each_emergency(site);
    });
}

/// The disk has room for the script's first write, so it fails in the middle of each command.
#[test]
fn a_disk_that_is_almost_full_hinders_no_emergency() {
    with_upgraded_queue(|site| {
        site.run(
            "on 1 'store=/var/lib/jobs.cluster
                mount -t tmpfs -o size=256m tmpfs /mnt; cp -a $store/. /mnt; mount --bind /mnt $store
                cat /dev/zero >$store/filler; truncate --size -8K $store/filler'",
        );
        try_each_emergency(site);
    });
}

#[test]
fn a_connection_that_breaks_in_each_upload_hinders_no_emergency() {
    with_upgraded_queue(|site| {
        site.run(r#"echo "ssh='$LAB/tests/runbook/bin/lossy-ssh -F ssh_config'" >>settings"#);
        try_each_emergency(site);
    });
}

#[test]
fn a_machine_without_sudo_hinders_no_emergency_once_its_server_has_stopped() {
    with_upgraded_queue(|site| {
        site.run("rm machine-1/etc/sudoers");
        let processes = site.processes();
        for command in ["rollback", "undo upgrade", "undo 2", "restore latest.backup"] {
            assert_refused_beside_server_1(site, command);
        }
        assert_eq!(site.processes(), processes);

        // Now no other server can tell that it is running.
        assert_refused_beside_server_1(site, "stop");
        assert_refused_beside_server_1(site, "restore latest.backup");

        site.crash(1);
        site.run("./cluster start");
        try_each_emergency(site);
    });
}

#[test]
fn neither_a_held_lock_nor_a_hanging_disk_keeps_a_revocation_from_the_others() {
    with_queue(|site| {
        site.run("on 1 systemd-run --unit holder flock /run/$name.lock sleep infinity");
        let errors = revoke_beside_server_1(site);
        assert!(errors.contains("keeps the lock /run/jobs.lock"), "{errors}");

        site.run(
            r"on 1 systemctl stop holder
            printf '#!/bin/sh\nexec sleep infinity\n' | install /dev/stdin machine-1/opt/sync",
        );
        site.follow("Replace a server");
        assert_eq!(crate::voters_at(site, 2), [2, 3, 4]);
    });
}

#[test]
fn a_restore_does_without_a_first_voter_whose_data_disk_is_full() {
    with_queue(|site| {
        enqueue("kept");
        site.follow("Back up");
        site.crash(1);
        site.run(
            "on 1 'mount -t tmpfs -o size=4k tmpfs /var/lib/jobs; cat /dev/zero >/var/lib/jobs/filler || true'",
        );
        let output = site.run("./cluster --yes restore latest.backup 2>&1");
        assert!(output.contains("server 1 was left out"), "{output}");
        assert_jobs(&["kept"]);
    });
}

fn with_upgraded_queue(test: impl FnOnce(&Site)) {
    with_queue(|site| {
        stage_release(site, CORRECTED);
        site.run("./cluster upgrade next/$name --no-rehearsal");
        test(site);
    });
}

fn try_each_emergency(site: &Site) {
    enqueue("first");
    revoke_beside_server_1(site);

    // An interruption replaces the setting for ssh.
    site.run("cp settings settings.saved");
    site.interrupt("remove 1", "flock*member*remove");
    site.run("mv settings.saved settings; ./cluster --yes abandon");
    assert_eq!(crate::voters_at(site, 2), [1, 2, 3]);

    site.follow("Roll back");
    site.run("cmp $name machine-2/opt/$name; if cmp $name next/$name; then exit 1; fi");
    assert_server_1_is_stopped(site);
    assert_jobs(&["first"]);

    enqueue("second");
    site.follow_with("Go back", &format!("index={}", enqueue("mistake")));
    assert_jobs(&["first", "second"]);

    // The restore must stop this server of the old cluster again.
    site.run("test ! -e machine-1/etc/sudoers || on 1 systemctl start $name");
    enqueue("third");
    site.run("./cluster backup");
    site.follow("Restore");
    assert_server_1_is_stopped(site);

    site.follow("Replace a server");
    assert_eq!(crate::voters_at(site, 2), [2, 3, 4]);
    assert_jobs(&["first", "second", "third"]);
}

/// Revokes a token, and returns the errors of the `push`.
fn revoke_beside_server_1(site: &Site) -> String {
    let errors = site.run_to_failure(&format!("sed -i /{SCRIPT}/d clients/tokens; ./cluster push"));
    assert!(errors.contains("or replace them: 1\n"), "{errors}");
    for machine in [2, 3] {
        let query = || query_as(site, machine, SCRIPT);
        poll("the revocation", query, |answer| answer.contains("unauthorized"));
    }
    errors
}

#[track_caller]
fn assert_refused_beside_server_1(site: &Site, command: &str) {
    let errors = site.run_to_failure(&format!("./cluster --yes {command}"));
    assert!(errors.contains("server 1 is running, but"), "{command}: {errors}");
}

#[track_caller]
fn assert_server_1_is_stopped(site: &Site) {
    assert_eq!(site.run("on 1 systemctl show -P MainPID $name"), "0\n");
}
