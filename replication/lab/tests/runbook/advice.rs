//! The paths that can lose data begin with an outdated `latest.backup` here, and the operator does
//! what the script says.

use replication_lab::jobs::ID_ERROR;

use crate::queue::{
    CORRECTED, SHOP, WRONG_IDS, assert_jobs, client, enqueue, stage_release, with_queue,
};
use crate::site::Site;

#[test]
fn a_restore_names_the_newest_data_wherever_it_is() {
    with_queue(|site| {
        site.run("cp latest.backup old.backup");
        enqueue("running");
        follow_advice_of_restore(site, "/var/lib/jobs/data on");
        assert_jobs(&["running"]);

        enqueue("stopped");
        site.run("./cluster --yes stop");
        follow_advice_of_restore(site, "/var/lib/jobs/data on");
        assert_jobs(&["running", "stopped"]);

        enqueue("hourly");
        site.run("on 2 systemctl start $name-backup.service");
        for machine in 1..=3 {
            site.lose_disk(machine);
        }
        follow_advice_of_restore(site, "/var/backups/jobs/");
        assert_jobs(&["running", "stopped", "hourly"]);

        let question = site.run_to_failure(
            "./cluster --yes stop; ./cluster backup; ./cluster restore latest.backup",
        );
        assert!(question.contains("cancelled") && !question.contains("warning"), "{question}");
    });
}

#[test]
fn a_survivor_with_a_read_only_disk_keeps_its_commands_when_the_others_get_new_addresses() {
    with_queue(|site| {
        enqueue("kept");
        site.run("await 1 ready");
        site.lose_machine(2);
        site.lose_machine(3);
        site.make_read_only(1);
        site.run("sed -i s/10.0.0.2/10.0.0.4/g config.json");

        let errors = site.run_to_failure("./cluster backup");
        assert!(errors.contains("run ./cluster stop, and try again"), "{errors}");
        let errors = site.follow_to_failure("After the loss of a majority");
        assert!(errors.contains("latest.backup links to it"), "{errors}");
        assert!(errors.contains("Repair these, and run the same command again"), "{errors}");

        site.run("on 1 umount /etc /var/lib/$name.cluster");
        site.follow("Restore");
        assert_jobs(&["kept"]);

        // The old machines must not bring their record back.
        site.run("on 2 systemctl start sshd; on 3 systemctl start sshd");
        site.colleague_joins();
        site.run("grep 10.0.0.4 colleague/config.json");
    });
}

#[test]
fn a_rollback_keeps_every_command_although_its_first_voter_dies() {
    with_interrupted_rollback(|site| {
        let errors = site.run_to_failure("./cluster --yes abandon");
        assert!(errors.contains("Run it again to complete it"), "{errors}");
        site.colleague_joins();
        site.run("cd colleague; ./cluster --yes rollback");
    });
}

#[test]
fn a_restore_that_takes_over_from_a_rollback_names_its_backup_and_its_release() {
    with_interrupted_rollback(|site| {
        let question = follow_advice_of_restore(site, "/var/lib/jobs.cluster/");
        assert!(question.contains("RESULTS MAY CHANGE"), "{question}");
    });
}

#[test]
fn an_interrupted_restore_keeps_its_backup_although_the_restored_server_dies() {
    with_queue(|site| {
        site.run("cp latest.backup old.backup");
        enqueue("kept");
        site.follow("Back up");
        site.interrupt("restore latest.backup", "10.0.0.2 *enable --quiet --now");
        site.lose_machine(1);

        site.colleague_joins();
        site.run("cd colleague; cp ../old.backup latest.backup");
        site.run("cd colleague; ./cluster --yes restore latest.backup");
        assert_jobs(&["kept"]);
    });
}

#[test]
fn an_interrupted_restore_names_the_commands_that_were_answered_meanwhile() {
    with_queue(|site| {
        site.interrupt("restore latest.backup", "systemctl stop");
        enqueue("meanwhile");
        follow_advice(site, &site.run_to_failure("./cluster restore latest.backup"));
        assert_jobs(&["meanwhile"]);
    });
}

#[test]
fn an_undo_after_an_upgrade_changes_no_earlier_answer() {
    with_queue(|site| {
        let before_upgrade = enqueue("before the upgrade");
        stage_release(site, WRONG_IDS);
        site.interrupt("upgrade next/$name --no-rehearsal", "10.0.0.3 *systemctl stop");
        let errors = site.run_to_failure(&format!("./cluster --yes undo {before_upgrade}"));
        assert!(errors.contains("an upgrade is unfinished"), "{errors}");
        site.run("./cluster upgrade next/$name --no-rehearsal");

        enqueue("after the upgrade");
        let kept = client(SHOP).query(&()).unwrap();
        let mistake = enqueue("mistake") - ID_ERROR;
        site.run("for machine in 1 2 3; do await $machine ready; ctl $machine snapshot; done");

        let rehearsal = site.run("./cluster rehearse $name 2>&1");
        assert!(rehearsal.contains("both programs have applied: 2\n"), "{rehearsal}");
        let errors = site.run_to_failure(&format!("./cluster --yes undo {before_upgrade}"));
        assert!(errors.contains("older than the running release"), "{errors}");

        site.run("for machine in 1 2 3; do await $machine ready; done");
        site.lose_machine(1);
        site.follow_with("Go back", &format!("index={mistake}"));
        assert_eq!(client(SHOP).query(&()).unwrap(), kept);
    });
}

/// Interrupts a rollback once it has emptied all servers, and loses machine 1. Checks that the
/// recovery keeps the job, and ends with the old program.
fn with_interrupted_rollback(recover: impl FnOnce(&Site)) {
    with_queue(|site| {
        site.run("cp latest.backup old.backup; cp $name first-release");
        stage_release(site, CORRECTED);
        site.run("./cluster upgrade next/$name --no-rehearsal");
        enqueue("kept");
        site.interrupt("rollback", "keygen");
        site.run("on 1 systemctl stop sshd");

        recover(site);
        assert_jobs(&["kept"]);
        site.run("cmp first-release machine-2/opt/$name");
    });
}

/// Begins to restore `old.backup`, which must name newer data at this path. Returns its question.
fn follow_advice_of_restore(site: &Site, path: &str) -> String {
    let question = site.run_to_failure("./cluster restore old.backup");
    assert!(question.contains(&format!("but {path}")), "{question}");
    follow_advice(site, &question);
    question
}

/// Runs the commands that the script has printed before a question.
fn follow_advice(site: &Site, question: &str) {
    let Some((_, advice)) = question.split_once("answer no, and run:\n") else {
        panic!("the script gives no advice: {question}");
    };
    let commands: Vec<&str> = advice.lines().take_while(|line| line.starts_with(' ')).collect();
    site.run(&site.adapt(&commands.join("\n")));
}
