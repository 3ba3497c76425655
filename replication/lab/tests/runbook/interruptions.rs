//! Kills a playbook after each step that changes something, and runs it again until it succeeds.

use crate::site::Site;
use crate::upgrades::roll_out_hidden_defect;
use crate::voters;
use crate::work::{Work, assert_running, stage_release, with_work_queue};

/// Runs a playbook with `callbacks/interrupt.py`, and returns the output of all runs.
fn interrupt_everywhere(site: &Site, playbook: &str) -> String {
    let command = site.adapt(&format!("ansible-playbook {playbook}"));
    site.run("mkdir interruptions");
    let mut log = String::new();
    loop {
        let output = site.run(&format!(
            "status=0
            INTERRUPTIONS=interruptions {command} || status=$?
            if [ $status = 137 ]; then echo INTERRUPTED; else exit $status; fi"
        ));
        log += &output;
        if !output.ends_with("INTERRUPTED\n") {
            break;
        }
    }
    let steps = site.run("ls -tr interruptions");
    println!("{playbook} was interrupted after:\n{steps}");
    assert!(steps.lines().count() >= 5, "{log}");
    log
}

#[test]
fn an_interrupted_upgrade_continues_and_takes_no_snapshot_once_the_rollout_has_begun() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2, 3]);
        stage_release(site, "added-field");
        let log = interrupt_everywhere(site, "deploy.yml");
        let (before, rollout) = log.split_once("TASK [Select the release").unwrap();
        assert!(before.contains("TASK [Take a snapshot"), "{log}");
        assert!(!rollout.contains("TASK [Take a snapshot"), "{log}");
        assert_running(site, &[1, 2, 3], "added-field");
        work.assert_intact(&[1, 2, 3]);
    });
}

#[test]
fn an_interrupted_rollback_changes_no_answer() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, &[1, 2, 3], "forgetful");
        site.select_release(1);
        interrupt_everywhere(site, "restore.yml");
        assert_running(site, &[1, 2, 3], "first");
        work.assert_intact(&[1, 2, 3]);
    });
}

#[test]
fn an_interrupted_replacement_continues() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2, 3, 4]);
        site.list(&[2, 3, 4], &[1]);
        interrupt_everywhere(site, "deploy.yml");
        assert_eq!(voters(site, 2), [2, 3, 4]);
        site.run(
            "if on 1 systemctl is-enabled $name; then exit 1; fi; test ! -e machine-1/etc/$name",
        );
        work.assert_intact(&[2, 3, 4]);
    });
}

#[test]
fn servers_that_are_started_in_the_middle_of_a_restore_lose_no_command() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2, 3]);
        site.interrupt("restore.yml", "Fetch the backup");
        site.run(
            "if on 2 systemctl start $name; then exit 1; fi
            power-cycle 3
            if on 3 systemctl is-active $name; then exit 1; fi",
        );
        site.assert_refused("deploy.yml", "a restore has stopped the server");
        site.follow("An unfinished restore");
        work.await_progress();
        site.play("restore.yml");
        work.assert_intact(&[1, 2, 3]);
    });
}
