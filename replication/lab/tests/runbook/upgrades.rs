//! Upgrades, and each kind of rollback, of a job queue under load.

use crate::site::Site;
use crate::warnings::break_snapshots_of;
use crate::work::{Work, assert_running, client, stage_release, with_work_queue};

/// The headings of the runbook that this module follows.
pub const HEADINGS: [&str; 5] = [
    "Rehearse",
    "Roll out",
    "Return without downtime",
    "Roll back",
    "After the state was destroyed",
];

const ALL: &[u32] = &[1, 2, 3];

#[test]
fn nothing_restarts_after_a_failed_rehearsal_or_a_failed_snapshot() {
    with_work_queue("", |site| {
        let processes = site.processes();
        stage_release(site, "renamed-field");
        let errors = site.follow_to_failure("Roll out");
        assert!(errors.contains("no-commands"), "{errors}");

        // After these snapshots, only the base of the backup leads to the commands.
        Work::start(ALL).assert_intact(ALL);
        site.run("for machine in 1 2 3; do ctl $machine snapshot; done");
        let errors = site.follow_to_failure("Roll out");
        assert!(errors.contains("--accept state.finished"), "{errors}");

        site.run("echo rehearsal_host=machine-4 >>settings");
        stage_release(site, "wrong-event");
        let errors = site.follow_to_failure("Rehearse");
        assert!(errors.contains("on machine-4") && errors.contains("state.events:"), "{errors}");
        site.run("./cluster rehearse next/$name --accept state.events; test -z \"$(ls -A machine-4/tmp)\"");

        stage_release(site, "added-field");
        break_snapshots_of(site, 3);
        let errors = site.follow_to_failure("Roll out");
        assert!(errors.contains("the snapshot cannot be written"), "{errors}");
        assert_eq!(site.processes(), processes);
    });
}

#[test]
fn the_previous_release_can_return_until_the_version_rises() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "added-field");
        let output = site.run("./cluster upgrade next/$name 2>&1");
        assert!(output.contains("send a command whose required_version is 1"), "{output}");
        assert_running(site, ALL, "added-field");
        work.await_progress();

        // A server that the release has brought down must not block the rollback.
        site.crash(3);
        site.follow("Roll back");
        assert_running(site, ALL, "first");
        work.await_progress();

        site.follow("Roll out");
        site.follow("Return without downtime");
        assert_running(site, ALL, "first");
        let errors = site.follow_to_failure("Roll back");
        assert!(errors.contains("no upgrade to take back"), "{errors}");

        site.follow("Roll out");
        client(ALL).propose(&"Raise".into()).unwrap();
        let processes = site.processes();
        for heading in &HEADINGS[2..] {
            let errors = site.follow_to_failure(heading);
            assert!(errors.contains("Roll out a fix"), "{errors}");
        }
        assert_eq!(site.processes(), processes);
        assert!(site.follow("Diagnose").contains("The cluster's version is 1."));
        work.assert_intact(ALL);
    });
}

/// Rolls out a release whose defect strikes only afterwards.
pub fn roll_out_hidden_defect(site: &Site, machines: &[u32], release: &str) -> Work {
    let work = Work::start(machines);
    stage_release(site, release);
    site.follow("Roll out");
    assert_running(site, machines, release);
    work.add_rare_jobs();
    work
}

#[test]
fn the_rollback_changes_no_answer_even_with_a_preferred_leader() {
    let prefer_server_2 = "jq '.object.Servers[1].info.leader_priority = 9' config.json >edited
        mv edited config.json";
    with_work_queue(prefer_server_2, |site| {
        let work = roll_out_hidden_defect(site, ALL, "forgetful");
        assert!(work.refused_jobs() > 0);
        site.follow("Roll back");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn the_rollback_gives_up_if_the_leader_or_the_version_changes_at_the_last_moment() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "added-field");
        site.follow("Roll out");
        let raise = r#"curl -fsS --json '"Raise"' http://10.0.0.1:8080/v1/command"#;
        let transfer = "on 3 raftctl -d /var/lib/queue/data transfer-leader 3";
        for (event, error) in [(transfer, "another server has led"), (raise, "Roll out a fix")] {
            site.run("await 1 transfer-leader 1");
            site.before_remote_command("10.0.0.2 *systemctl stop", event);
            let errors = site.follow_to_failure("Roll back");
            assert!(errors.contains(error) && errors.contains("Nothing was changed"), "{errors}");
            work.await_progress();
        }
        assert_running(site, ALL, "added-field");
        work.assert_intact(ALL);
    });
}

/// This also proves that the checks of these tests can fail.
#[test]
fn a_restart_with_the_old_program_after_wrong_results_would_change_answers() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, ALL, "forgetful");
        site.run(
            "cp $name.previous next/$name
            ./cluster --yes stop
            for pid in 1 2 3; do ./cluster switch $pid next/$name; done
            ./cluster start",
        );
        let violations = work.violations(ALL).join(", ");
        println!("{violations}");
        assert!(violations.contains("refused jobs exist"), "{violations}");
    });
}

/// Begins an upgrade, and lets it fail once the servers before this one run the release.
fn roll_out_up_to(site: &Site, machine: u32, release: &str) {
    stage_release(site, release);
    site.before_remote_command(&format!("10.0.0.{machine} *systemctl stop"), "exit 255");
    let errors = site.follow_to_failure("Roll out");
    assert!(errors.contains("run this again: ./cluster upgrade next/queue"), "{errors}");
    site.run("rm ssh-hook");
    assert_running(site, &[machine - 1], release);
    assert_running(site, &[machine], "first");
}

#[test]
fn a_rollout_stops_at_the_first_server_that_diverges() {
    with_work_queue("", |site| {
        let work = Work::start(&[2, 3]);
        work.add_rare_jobs();
        stage_release(site, "forgetful");
        let errors = site.run_to_failure("./cluster upgrade next/$name --no-rehearsal");
        assert!(errors.contains("Run ./cluster rollback"), "{errors}");
        assert_running(site, &[2, 3], "first");
        site.follow("Roll back");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_release_that_crashes_everywhere_is_rolled_back_after_a_warning() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "crashing");
        site.follow("Roll out");
        let poison = r#"curl -m 5 --json '{"Add": 2000000}' http://10.0.0.1:8080/v1/command"#;
        site.run(&format!("{poison} || true"));

        let errors = site.run_to_failure("./cluster await 1 ready");
        assert!(errors.contains("keeps failing") && errors.contains("panicked"), "{errors}");

        // At this level, systemd does not log its restarts.
        site.run("on 1 'systemctl log-level warning && journalctl --rotate --vacuum-time 1us'");
        let errors = site.run_to_failure("./cluster await 1 ready");
        assert!(errors.contains("The end of the journal of server 1:\n    "), "{errors}");

        let question = site.run_to_failure("./cluster rollback");
        assert!(question.contains("RESULTS MAY CHANGE"), "{question}");
        site.follow("Roll back");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

/// Follows "A server cannot decode a command" in `replication/docs/operating/recovery.md`.
#[test]
fn an_upgrade_without_a_rehearsal_goes_on_after_the_old_servers_have_stopped() {
    with_work_queue("", |site| {
        let work = Work::start(&[2, 3]);
        stage_release(site, "renamed-command");
        site.interrupt("upgrade next/$name --no-rehearsal", "10.0.0.2 *systemctl stop");
        site.run(r#"curl -m 5 --json '"Claim"' http://10.0.0.1:8080/v1/command || true"#);
        let errors = site.run_to_failure("./cluster await 2 ready");
        assert!(errors.contains("cannot decode the command"), "{errors}");

        site.follow("Roll out");
        assert_running(site, ALL, "renamed-command");
        work.await_progress();
        site.follow("Roll back");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_minority_with_wrong_results_rejoins_while_the_others_keep_running() {
    with_work_queue("", |site| {
        let work = Work::start(&[2, 3]);
        roll_out_up_to(site, 2, "forgetful");
        work.add_rare_jobs();
        // A restart with the old program would keep the wrong state now.
        site.run("ctl 1 snapshot");
        let processes = site.processes();
        site.follow("Roll back");
        assert!(site.processes().lines().skip(1).eq(processes.lines().skip(1)));
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn the_results_of_an_upgraded_majority_survive_although_an_old_server_leads() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2]);
        roll_out_up_to(site, 3, "forgetful");
        site.run("await 3 transfer-leader 3");
        work.add_rare_jobs();
        site.follow("Roll back");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_server_that_was_replaced_during_a_rollout_does_not_count_as_untouched() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        roll_out_up_to(site, 3, "added-field");
        site.run("./cluster --yes replace 2");
        let question = site.run_to_failure("./cluster rollback");
        assert!(question.contains("This stops the cluster"), "{question}");
        site.follow("Roll out");
        assert_running(site, ALL, "added-field");
        work.assert_intact(ALL);
    });
}

#[test]
fn an_undo_brings_back_a_destroyed_state_although_a_server_has_rejoined_since() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, ALL, "destructive");
        let state = client(ALL).query(&None).unwrap();
        assert!(state["finished"].as_array().unwrap().len() < 20, "the state is intact");
        site.run("for machine in 1 2 3; do ctl $machine snapshot; done");
        site.follow("Lost disk");

        let question = site.run_to_failure("./cluster undo upgrade");
        assert!(question.contains("Readers of feeds must start over"), "{question}");
        site.follow("After the state was destroyed");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn procedures_work_with_any_pids_and_host_names_and_without_a_dead_machine() {
    // A server with a host name would listen on all addresses, which the containers share.
    let rename = r#"sed -i -E 's/"mypid": (.)/"mypid": \10, "listen": "10.0.0.\1:4001"/' config.json
        sed -i -E 's/("(url|clients)": ")10.0.0./\1machine-/g' config.json"#;
    with_work_queue(rename, |site| {
        let work = roll_out_hidden_defect(site, ALL, "forgetful");

        // The script cannot stop a server that only ssh has lost.
        site.run("on 1 systemctl stop sshd");
        let errors = site.follow_to_failure("Roll back");
        assert!(errors.contains("server 10 is running"), "{errors}");

        site.lose_machine(1);
        site.run("./cluster status");
        site.follow("Back up");
        site.follow("Roll back");
        work.await_progress();
        let errors = site.follow_to_failure("Roll out");
        assert!(errors.contains("an upgrade needs all servers"), "{errors}");

        site.run("./cluster --yes replace 10 7 10.0.0.4");
        assert_eq!(site.run("./cluster pids"), "7\n20\n30\n");
        site.run("./cluster restart; ./cluster rotate-key 7; ./cluster --yes replace 20");
        work.assert_intact(&[2, 3, 4]);
    });
}

#[test]
fn a_single_server_pauses_for_an_upgrade_and_a_rollback() {
    let keep_one = "jq '.object |= (.total = 1 | .Servers |= .[:1])' config.json >edited
        mv edited config.json";
    with_work_queue(keep_one, |site| {
        let work = Work::start(&[1]);
        stage_release(site, "added-field");
        let question = site.run_to_failure("./cluster upgrade next/$name");
        assert!(question.contains("fewer than three voters"), "{question}");
        site.follow("Roll out");
        site.follow("Roll back");
        assert_running(site, &[1], "first");
        work.assert_intact(&[1]);
    });
}
