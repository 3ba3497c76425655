//! Kills `./cluster` in each of its steps, and runs it again until it succeeds.

use crate::site::{Site, procedure};
use crate::upgrades::roll_out_hidden_defect;
use crate::work::{Work, assert_running, client, stage_release, with_work_queue};

/// Checks that no other procedure begins between two runs.
const OTHERS_REFUSE: &str =
    "if tar -tf machine-2/var/lib/$name.cluster/record.tar ./unfinished; then
    (./cluster restart 2>&1 || true) | grep 'would interfere'; fi >/dev/null";

/// Runs a command with `bin/interrupting-ssh`. `between` runs after each interruption. Returns the
/// steps of all runs.
fn interrupt_everywhere(site: &Site, command: &str, between: &str) -> String {
    let steps = site.run(&format!(
        r#"rm -rf interruptions steps.log; mkdir interruptions
        cp settings settings.saved
        echo "ssh='$LAB/tests/runbook/bin/interrupting-ssh -F ssh_config'" >>settings
        while true; do
            status=0
            setsid ./cluster --yes {command} >>steps.log 2>&1 || status=$?
            if [ $status != 137 ]; then break; fi
            echo INTERRUPTED >>steps.log
            {between}
        done 2>/dev/null
        mv settings.saved settings
        if [ $status != 0 ]; then tail -n 40 steps.log; exit 1; fi
        ./cluster status 2>warnings >/dev/null
        if grep ^warning: warnings; then exit 1; fi
        cat steps.log"#
    ));
    let interruptions = steps.matches("INTERRUPTED").count();
    println!("`{command}` was interrupted {interruptions} times");
    assert!(interruptions > 15, "{steps}");
    steps
}

#[test]
fn an_interrupted_upgrade_continues_and_takes_no_snapshot_once_the_rollout_has_begun() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2, 3]);
        work.slow_down();
        stage_release(site, "added-field");
        let steps = interrupt_everywhere(site, "upgrade next/$name", "");
        let (before, rollout) = steps.split_once("restarting server 1").unwrap();
        assert!(before.contains("taking a snapshot on server 3"), "{steps}");
        assert!(!rollout.contains("taking a snapshot"), "{steps}");
        assert_running(site, &[1, 2, 3], "added-field");
        site.run("cmp $name next/$name");
        work.assert_intact(&[1, 2, 3]);
    });
}

#[test]
fn an_interrupted_rollback_changes_no_answer() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, &[1, 2, 3], "forgetful");
        work.slow_down();
        interrupt_everywhere(site, "rollback", "");
        assert_running(site, &[1, 2, 3], "first");
        work.assert_intact(&[1, 2, 3]);
    });
}

#[test]
fn an_interrupted_replacement_continues() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2, 3, 4]);
        work.slow_down();
        let command = site.adapt(&procedure("Replace a server"));
        interrupt_everywhere(
            site,
            command.trim().trim_start_matches("./cluster --yes "),
            OTHERS_REFUSE,
        );
        assert_eq!(site.run("./cluster pids"), "2\n3\n4\n");
        site.run("if on 1 systemctl is-enabled $name; then exit 1; fi");
        work.assert_intact(&[2, 3, 4]);
    });
}

#[test]
fn an_interrupted_restore_continues_also_after_server_1_was_replaced() {
    with_work_queue("", |site| {
        site.follow("Replace a server");
        Work::start(&[2, 3, 4]).assert_intact(&[2, 3, 4]);
        let saved = client(&[2]).query(&None).unwrap();
        site.follow("Back up");
        client(&[2]).propose(&serde_json::json!({"Add": 777_777})).unwrap();
        let steps = interrupt_everywhere(site, "restore latest.backup", OTHERS_REFUSE);
        let (_, running) = steps.split_once("starting server").unwrap();
        assert!(!running.contains("aside"), "the new cluster has lost data: {steps}");
        for machine in [2, 3, 4] {
            assert_eq!(client(&[machine]).query(&None).unwrap(), saved);
        }
    });
}
