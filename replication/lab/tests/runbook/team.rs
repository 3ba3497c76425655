//! Two operators, each with a folder of their own, and the mistakes that they can make.

use harness::poll;

use crate::queue::{self, CORRECTED, SCRIPT, SHOP, enqueue, query_as, with_queue};
use crate::site::{Site, procedure};
use crate::upgrades::roll_out_hidden_defect;
use crate::work::{Work, assert_running, stage_release, with_work_queue};

/// The headings of the runbook that this module follows.
pub const HEADINGS: [&str; 2] = ["Catch up", "A new or lost folder"];

const ALL: &[u32] = &[1, 2, 3];

/// Each command that changes the cluster. `$other` is a program that the cluster has never run.
const CHANGES: [&str; 17] = [
    "install",
    "push",
    "restart",
    "abandon",
    "upgrade $other --no-rehearsal",
    "rollback",
    "undo upgrade",
    "add 4 10.0.0.4",
    "remove 2",
    "replace 2",
    "replace 2 4 10.0.0.4",
    "rotate-key 1",
    "restore ../latest.backup",
    "undo 2",
    "stop",
    "start",
    "switch 1 $other",
];

/// Matches the first step after a rollback or an undo has taken its backup, and has emptied
/// server 1.
const BEFORE_SERVER_2_IS_EMPTIED: &str = "10.0.0.2 *--join-only";

#[test]
fn an_outdated_folder_changes_nothing_until_it_has_pulled() {
    with_queue(|site| {
        let job = enqueue("kept");
        site.colleague_joins();
        queue::stage_release(site, CORRECTED);
        site.run("./cluster upgrade next/$name --no-rehearsal; ./cluster rotate-key 3");
        revoke_script(site, ".");

        site.run("echo a-token-of-the-colleague >>colleague/clients/tokens");
        assert_refused(site, &CHANGES, "this folder is out of date");
        assert!(colleague(site, "./cluster status 2>&1").contains("out of date"));

        let output = colleague(site, &format!("exec 2>&1\n{}", procedure("Catch up")));
        assert!(output.contains("your edit of clients/tokens has moved"), "{output}");
        colleague(site, "grep colleague replaced/*/clients/tokens; cmp $name ../next/$name");

        // A current folder installs neither its own program, nor keys that git has brought back.
        colleague(site, "cp $name.previous $name; ./cluster push; ./cluster --yes replace 2");
        site.run("cmp next/$name machine-2/opt/$name");
        site.run("cp config.json colleague");
        assert_refused(site, &["push"], "other members or keys");
        assert_refused(site, &["restart"], "differ from those on the machines: config.json");

        site.create_colleague();
        assert_refused(site, &CHANGES[2..12], "this folder is out of date");
        site.run("cp raftctl colleague");
        assert_refused(site, &["push", "restore ../latest.backup"], "this folder is out of date");
        site.run("./cluster pull; ./cluster --yes stop; rm -r colleague/*");
        let rebuild = site.adapt(&procedure("A new or lost folder"));
        site.run(&format!(
            "cd colleague\n{}",
            rebuild.replacen('\n', "\ncat ../access >>settings\n", 1)
        ));
        colleague(site, "./cluster start");
        assert_healthy(site, job);
    });
}

#[test]
fn an_unfinished_procedure_is_visible_and_leaves_only_the_emergencies_possible() {
    with_queue(|site| {
        let job = enqueue("kept");
        queue::stage_release(site, CORRECTED);
        site.interrupt("upgrade next/$name --no-rehearsal", "10.0.0.3 *systemctl stop");
        site.colleague_joins();
        let status = colleague(site, "./cluster status 2>&1");
        assert!(status.contains("an upgrade is unfinished, begun at"), "{status}");
        let conflicts = ["restart", "abandon", CHANGES[4], "add 4 10.0.0.4", "rotate-key 1"];
        assert_refused(site, &conflicts, "would interfere");

        site.interrupt("replace 3", "10.0.0.3 *--join-only");
        let allowed = ["push", "abandon", "restore", "replace 3", "stop", "start", "switch"];
        assert_all_refused_except(site, "replace 3", &allowed);
        colleague(site, "./cluster --yes replace 3; ./cluster --yes upgrade $name.next");

        site.run("./cluster pull");
        site.interrupt("rollback", BEFORE_SERVER_2_IS_EMPTIED);
        assert_all_refused_except(site, "rollback", &["push", "abandon", "restore", "rollback"]);
        assert_refused(site, &["abandon"], "has already set data aside");
        revoke_script(site, "colleague");

        let errors = site.follow_to_failure("Roll back");
        assert!(errors.contains("out of date"), "{errors}");
        site.follow("Catch up");
        site.follow("Roll back");
        assert_healthy(site, job);

        // A restore takes over from any procedure, and keeps the token revoked.
        site.interrupt("rotate-key 2", "systemctl restart");
        colleague(site, "./cluster pull; ./cluster --yes restore ../latest.backup");
        assert_healthy(site, job);
    });
}

#[test]
fn a_running_command_stops_when_a_colleague_changes_the_cluster() {
    with_queue(|site| {
        site.colleague_joins();
        let processes = site.processes();
        let push = "(cd colleague && ./cluster pull && ./cluster push) >&2";
        site.before_remote_command("systemctl restart", push);
        let errors = site.follow_to_failure("Rolling restart");
        assert!(errors.contains("another operator has changed the cluster"), "{errors}");
        assert_eq!(site.processes(), processes);
    });
}

#[test]
fn an_interruption_between_two_machines_neither_locks_the_folder_out_nor_repeats_a_restore() {
    with_queue(|site| {
        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        site.interrupt("push", "10.0.0.2 *next.tar");
        site.run("./cluster push");

        // Only the last record of a procedure prunes the store.
        site.interrupt("restore latest.backup", "10.0.0.2 *grep -qF");
        let job = enqueue("kept");
        site.follow("Restore");
        assert_healthy(site, job);
    });
}

#[test]
fn servers_that_are_started_in_the_middle_of_a_rollback_lose_no_command() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, ALL, "forgetful");
        disturb_and_continue(site, &work, "rollback");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn servers_that_are_started_in_the_middle_of_the_undo_of_an_upgrade_lose_no_command() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "added-field");
        site.follow("Roll out");
        disturb_and_continue(site, &work, "undo upgrade");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn an_undo_lists_the_commands_that_were_answered_in_its_middle() {
    with_queue(|site| {
        let job = enqueue("kept");
        revoke_script(site, ".");
        let undo = format!("undo {}", enqueue("mistake"));
        site.interrupt(&undo, BEFORE_SERVER_2_IS_EMPTIED);
        assert_held(site);
        force_start(site);
        enqueue("meanwhile");
        site.run(&format!("./cluster --yes {undo}; grep meanwhile dropped.jsonl"));
        assert_eq!(queue::client(SHOP).query(&()).unwrap().len(), 1);
        assert_healthy(site, job);
    });
}

#[test]
fn a_command_that_is_declined_or_fails_its_checks_changes_nothing() {
    with_queue(|site| {
        let job = enqueue("kept");
        revoke_script(site, ".");
        queue::stage_release(site, CORRECTED);
        site.run("./cluster upgrade next/$name --no-rehearsal");
        site.colleague_joins();

        for (mistake, error) in [
            ("echo 'a-token-with-a-typo # comment' >>clients/tokens", "line 2"),
            ("rm clients/tokens", "clients/tokens"),
            ("sed -i s/--drain/--drian/ $name.service", "--drian"),
            ("sed -i s/folder/fodler/ config.json", "folder"),
        ] {
            colleague(site, mistake);
            assert_refused(site, &["push", "restore ../latest.backup"], error);
            colleague(site, "./cluster pull");
        }

        // The service's user plants links wherever root might write.
        site.run(
            "on 1 'echo precious >/etc/victim; cd /var/lib/jobs
                for file in restore.backup restore.backup.new; do ln -s /etc/victim $file; done'",
        );
        let before = fingerprint(site);
        colleague(
            site,
            "for command in rollback 'undo upgrade' 'undo 2' 'remove 2' 'replace 2' stop; do
                (./cluster $command 2>&1 || true) | grep cancelled
            done
            echo a-token-of-the-colleague >clients/tokens
            (./cluster restore ../latest.backup 2>&1 || true) | grep cancelled
            ./cluster pull",
        );
        assert_eq!(fingerprint(site), before);
        assert_eq!(site.run("on 1 cat /etc/victim"), "precious\n");

        site.run(
            r#"printf '#!/bin/sh\nexec /usr/bin/date -d tomorrow "$@"\n' | install /dev/stdin machine-1/opt/date"#,
        );
        let restores = ["restore ../latest.backup", "rollback", "undo upgrade", "undo 2"];
        assert_refused(site, &restores, "Correct the clocks");
        assert_healthy(site, job);
    });
}

#[test]
fn a_machine_that_was_away_is_named_until_it_has_caught_up() {
    with_queue(|site| {
        let job = enqueue("kept");
        site.follow("Back up");
        site.lose_machine(1);
        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        let errors = site.follow_to_failure("Certificates and tokens");
        assert!(errors.contains("still have the old files"), "{errors}");
        let output = site.run("./cluster --yes restore latest.backup 2>&1");
        assert!(output.contains("run ./cluster replace 1"), "{output}");

        site.run("on 1 systemctl start sshd; on 2 systemctl stop sshd; on 3 systemctl stop sshd");
        site.create_colleague();
        let errors = site.run_to_failure("cd colleague; ./cluster pull 10.0.0.1");
        assert!(errors.contains("may have old tokens"), "{errors}");
        site.run("on 2 systemctl start sshd; on 3 systemctl start sshd; power-cycle 1");
        colleague(site, "./cluster pull 10.0.0.1; cmp clients/tokens ../clients/tokens");

        let status = colleague(site, "./cluster status 2>&1");
        assert!(status.contains("server 1 has missed changes"), "{status}");
        colleague(site, "./cluster --yes replace 1");
        assert_healthy(site, job);
    });
}

#[test]
fn a_new_folder_restores_a_backup_when_all_machines_are_new() {
    with_queue(|site| {
        let job = enqueue("kept");
        revoke_script(site, ".");
        site.follow("Back up");
        for machine in 1..=3 {
            site.reinstall(machine);
        }
        site.create_colleague();
        colleague(site, "cp -r ../{clients,raftctl,$name,$name.service} .");
        colleague(site, "./cluster --yes restore ../latest.backup");
        let errors = site.follow_to_failure("Certificates and tokens");
        assert!(errors.contains("out of date"), "{errors}");
        assert_healthy(site, job);
    });
}

#[test]
fn a_removal_that_would_have_to_wait_is_refused_or_can_be_abandoned() {
    with_queue(|site| {
        let job = enqueue("kept");
        revoke_script(site, ".");
        site.interrupt("add 4 10.0.0.4", "10.0.0.4 *systemctl enable");
        site.colleague_joins();
        colleague(site, "./cluster --yes abandon; test ! -e ../machine-4/etc/$name/clients");
        assert_eq!(colleague(site, "./cluster pids"), "1\n2\n3\n");

        // Server 3 dies after the checks, so the cluster accepts the removal, and waits.
        site.run("./cluster pull; echo patience=5 >>settings");
        let crash = "on 3 'systemctl kill -s KILL jobs; systemctl stop jobs'; sleep 3";
        site.before_remote_command("flock*member*remove", crash);
        let errors = site.run_to_failure("./cluster --yes remove 2");
        assert!(errors.contains("in vain until server 2 has left"), "{errors}");
        colleague(site, "./cluster pull; ./cluster --yes abandon");

        site.run("on 3 systemctl stop sshd");
        let errors = site.run_to_failure("cd colleague; ./cluster --yes remove 2");
        assert!(errors.contains("cannot do without server 2"), "{errors}");
        colleague(site, "./cluster --yes replace 3 4 10.0.0.4; ./cluster restart");
        assert_eq!(crate::voters(site), [1, 2, 4]);
        assert!(queue::client(SHOP).query(&()).unwrap().contains_key(&job));
    });
}

#[test]
fn abandoning_a_replacement_keeps_the_server_that_has_rejoined() {
    with_queue(|site| {
        site.interrupt("replace 3", "systemctl start jobs-backup.service");
        site.run("./cluster --yes abandon; ctl 3 ready");
        assert_eq!(crate::voters(site), [1, 2, 3]);
    });
}

#[test]
fn a_record_on_a_minority_never_outranks_a_later_revocation() {
    with_queue(|site| {
        site.colleague_joins();
        site.run(
            r#"mkdir clock; echo "PATH=$PWD/clock:\$PATH" >>settings
            printf '#!/bin/sh\nexec /usr/bin/date -d tomorrow "$@"\n' | install /dev/stdin clock/date"#,
        );
        for _ in 0..3 {
            site.interrupt("start", "10.0.0.2 *next.tar");
        }
        site.run("on 1 systemctl stop sshd");
        let revoke = format!("cd colleague; sed -i /{SCRIPT}/d clients/tokens; ./cluster push");
        assert!(site.run_to_failure(&revoke).contains("still have the old files"));

        // Of these two machines, each has a record of its own.
        site.run("on 1 systemctl start sshd; on 3 systemctl stop sshd; ./cluster pull");
        assert!(!site.run("cat clients/tokens").contains(SCRIPT));
    });
}

#[test]
fn a_stalled_upload_does_not_delay_a_colleague() {
    with_queue(|site| {
        site.colleague_joins();
        queue::stage_release(site, CORRECTED);
        // The colleague pushes while the machine waits for the rest of the program.
        let stall = r#"{ head -c 1000000 next/jobs; (cd colleague && ./cluster push) &>pushed; } | ssh "$@"; exit 255"#;
        site.before_remote_command("10.0.0.1 *cat >", stall);
        site.run_to_failure("./cluster upgrade next/$name --no-rehearsal");
        let output = site.run("cat pushed");
        assert!(output.contains("use new certificates") && !output.contains("lock"), "{output}");
    });
}

#[test]
fn a_push_refuses_the_files_that_it_would_not_install() {
    with_queue(|site| {
        for (create, path) in [("touch", "clients/.env"), ("mkdir", "clients/ca")] {
            let errors = site.run_to_failure(&format!("{create} {path}; ./cluster push"));
            assert!(errors.contains(&format!("{path} would not reach")), "{errors}");
            site.run(&format!("rm -r {path}"));
        }
    });
}

#[test]
fn a_machine_supplies_no_raftctl_and_no_malformed_record() {
    with_queue(|site| {
        site.run("echo another build >>machine-1/opt/raftctl; cp machine-1/opt/raftctl modified");
        site.colleague_joins();
        colleague(
            site,
            "test ! -e raftctl; ./cluster push; cmp ../modified ../machine-1/opt/raftctl",
        );

        site.run("cp machine-1/var/lib/$name.cluster/record.tar .");
        for forgery in [
            "echo 'x; touch /etc/intruder' >release",
            r#"echo "$(<serial)'; touch /etc/intruder; '" >serial"#,
            "mkdir unfinished; echo 4=-oProxyCommand=id >unfinished/hosts",
            "sed -i s/10.0.0.2:4001/-oProxyCommand=id:4001/ files/config.json",
            "ln -s /etc/passwd files/clients/stolen",
            "touch files/intruder.service",
        ] {
            let output = site.run(&format!(
                "rm -rf forged; mkdir forged; cd forged; tar -xf ../record.tar
                sed -i s/^/9/ serial; {forgery}
                tar -cf ../machine-1/var/lib/$name.cluster/record.tar .
                cd ../colleague; ./cluster pull 2>&1; cmp config.json ../config.json"
            ));
            assert!(output.contains("corrupt or forged"), "{forgery}: {output}");
        }
        site.run("on 1 rm /var/lib/$name.cluster/record.tar");
        colleague(site, "./cluster push");
    });
}

/// Interrupts a procedure after its backup, and lets the old cluster answer further commands. A
/// colleague who has no folder yet then completes it.
fn disturb_and_continue(site: &Site, work: &Work, command: &str) {
    site.interrupt(command, BEFORE_SERVER_2_IS_EMPTIED);
    assert_held(site);
    force_start(site);
    work.await_progress();
    // The emptied server rejoins when the procedure continues, and must then answer like the others.
    site.run("cmp machine-{1,2}/opt/$name");

    site.colleague_joins();
    let output = colleague(site, &format!("./cluster --yes {command} 2>&1"));
    assert!(output.contains("have run since the backup was taken"), "{output}");
    colleague(site, "./cluster restart");
}

/// Checks that neither a start by hand nor a reboot revives a server.
fn assert_held(site: &Site) {
    site.run(
        "if on 2 systemctl start $name; then exit 1; fi
        power-cycle 3
        if on 2 systemctl is-active $name || on 3 systemctl is-active $name; then exit 1; fi",
    );
}

/// Removes the hold of two servers, starts one of them by hand, and the other by a reboot.
fn force_start(site: &Site) {
    site.run(
        "rm machine-{2,3}/etc/systemd/system/$name.service.d/held-by-cluster.conf
        on 2 \"systemctl daemon-reload; systemctl start $name\"
        power-cycle 3
        await 2 ready",
    );
}

fn colleague(site: &Site, script: &str) -> String {
    site.run(&format!("cd colleague\n{script}"))
}

fn revoke_script(site: &Site, folder: &str) {
    site.run(&format!("cd {folder}; sed -i /{SCRIPT}/d clients/tokens; ./cluster push"));
}

/// Describes all that a command could change: the processes, the files that they read, the records
/// and the directories.
fn fingerprint(site: &Site) -> String {
    let files = site.run(
        "find machine-?/{etc/$name,etc/systemd/system,opt,var/lib/$name.cluster/record.tar} -type f -exec cksum {} + \
            2>/dev/null | sort || true
        ls -d machine-?/var/lib/$name/*",
    );
    files + &site.processes()
}

/// Checks that each of these commands fails in the colleague's folder with this error, and changes
/// nothing.
#[track_caller]
fn assert_refused(site: &Site, commands: &[&str], error: &str) {
    site.run("test -e other || { cp $name other; echo >>other; }");
    let before = fingerprint(site);
    for command in commands {
        let script = format!("cd colleague; other=../other; ./cluster --yes {command}");
        let errors = site.run_to_failure(&script);
        assert!(errors.contains(error), "{command}: {errors}");
    }
    assert_eq!(fingerprint(site), before);
}

/// Checks that the colleague sees a procedure of the first operator, and can only begin the allowed
/// commands.
#[track_caller]
fn assert_all_refused_except(site: &Site, unfinished: &str, allowed: &[&str]) {
    let status = colleague(site, "./cluster status 2>&1 || true");
    assert!(status.contains(&format!("`./cluster {unfinished}` is unfinished")), "{status}");
    colleague(site, "./cluster pull");
    let is_conflict = |command: &&str| !allowed.iter().any(|name| command.starts_with(name));
    let conflicts: Vec<&str> = CHANGES.into_iter().filter(is_conflict).collect();
    assert_refused(site, &conflicts, "would interfere");
}

/// Checks that each server can restart, still has the job, and refuses the revoked token.
fn assert_healthy(site: &Site, job: u64) {
    for machine in ALL {
        site.run(&format!("on {machine} systemctl restart $name; await {machine} ready"));
        let query = |token| query_as(site, *machine, token);
        poll("the job", || query(SHOP), |answer| answer.contains(&format!(r#""{job}":"kept""#)));
        assert!(query(SCRIPT).contains("unauthorized"));
    }
}
