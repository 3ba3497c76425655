//! Upgrades, and each kind of rollback, of a job queue under load.

use harness::poll;

use crate::site::Site;
use crate::work::{Work, assert_running, client, stage_release, with_work_queue};

const ALL: &[u32] = &[1, 2, 3];

#[test]
fn nothing_restarts_after_a_failed_rehearsal() {
    with_work_queue("", |site| {
        let processes = site.processes();
        stage_release(site, "renamed-field");
        site.follow_to_failure("Roll out", "no-commands");

        Work::start(ALL).assert_intact(ALL);
        site.follow_to_failure("Rehearse", "--accept state.finished");
        // After these snapshots, only the scheduled backup leads to the commands.
        site.run("for machine in 1 2 3; do ctl $machine snapshot; done");
        stage_release(site, "wrong-event");
        site.follow_to_failure("Roll out", "--accept state.events");
        assert_eq!(site.processes(), processes);

        site.interrupt("deploy.yml -e accept=state.events", "Take a snapshot");
    });
}

#[test]
fn the_previous_release_can_return_until_the_version_rises() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "added-field");
        site.follow("Roll out");
        assert_running(site, ALL, "added-field");

        site.select_release(1);
        site.follow_to_failure("Roll out", "an earlier one could change results");
        site.follow("Return without downtime");
        assert_running(site, ALL, "first");

        site.select_release(2);
        site.follow("Roll out");
        client(ALL).propose(&"Raise".into()).unwrap();
        site.select_release(1);
        assert!(site.follow("Roll back").contains("version is 1"));
        site.assert_harmless("restore.yml", "Prove that the release can load");
        assert_running(site, ALL, "added-field");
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

/// This also proves that the checks of these tests can fail.
#[test]
fn a_replay_by_the_old_program_after_wrong_results_would_change_answers() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, ALL, "forgetful");
        site.select_release(1);
        site.follow("After crashes");
        let violations = work.violations(ALL).join(", ");
        assert!(violations.contains("refused jobs exist"), "{violations}");
    });
}

#[test]
fn a_rollout_stops_at_the_first_server_that_diverges_and_that_server_rejoins() {
    with_work_queue("", |site| {
        let work = Work::start(&[2, 3]);
        work.add_rare_jobs();
        stage_release(site, "forgetful");
        site.assert_refused("deploy.yml --skip-tags rehearsal -e patience=30", "diverged");
        assert_running(site, &[1], "forgetful");
        // Another run must not go on either.
        site.assert_refused("deploy.yml", "cannot stop: no: the responses of");
        assert_running(site, &[2, 3], "first");

        let processes = site.processes();
        site.select_release(1);
        site.follow("After a minority");
        assert!(site.processes().lines().skip(1).eq(processes.lines().skip(1)));
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn the_results_of_an_upgraded_majority_survive_although_an_old_server_leads() {
    with_work_queue("", |site| {
        let work = Work::start(&[1, 2]);
        stage_release(site, "forgetful");
        for _ in 1..=2 {
            site.interrupt("deploy.yml", "Select the release");
        }
        site.run("await 2 ready; await 3 transfer-leader 3");
        assert_running(site, &[1, 2], "forgetful");
        assert_running(site, &[3], "first");
        work.add_rare_jobs();
        assert!(work.refused_jobs() > 0);
        site.select_release(1);
        site.follow("After a majority");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_release_that_crashes_everywhere_is_rolled_back_only_on_request() {
    with_work_queue("", |site| {
        let work = Work::start(ALL);
        stage_release(site, "crashing");
        site.follow("Roll out");
        let poison = r#"curl -m 5 --json '{"Add": 2000000}' http://10.0.0.1:8080/v1/command"#;
        site.run(&format!("{poison} || true"));

        site.select_release(1);
        site.follow_to_failure("After a majority", "panicked");
        site.follow("After crashes");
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
        site.interrupt("deploy.yml --skip-tags rehearsal", "Select the release");
        site.run(
            r#"await 1 ready
            curl -m 5 --json '"Claim"' http://10.0.0.1:8080/v1/command || true"#,
        );
        let journal = || site.run("on 2 journalctl -u $name");
        poll("the failure", journal, |journal| journal.contains("cannot decode the command"));

        site.follow("Roll out");
        assert_running(site, ALL, "renamed-command");
        work.await_progress();
        site.select_release(1);
        site.follow("After a majority");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn the_old_release_computes_a_destroyed_state_again() {
    with_work_queue("", |site| {
        let work = roll_out_hidden_defect(site, ALL, "destructive");
        let state = client(ALL).query(&None).unwrap();
        assert!(state["finished"].as_array().unwrap().len() < 20, "the state is intact");
        site.run("for machine in 1 2 3; do ctl $machine snapshot; done");

        site.select_release(1);
        site.follow("After the state was destroyed");
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_single_server_with_a_host_name_pauses_for_an_upgrade_and_a_rollback() {
    let keep_one =
        "sed -i '/10.0.0.[23]:/d; s/10.0.0.1: {pid: 1/machine-1: {pid: 70/' inventory.yml
        printf 'Host machine-1\\n HostName 10.0.0.1\\n' >>ssh_config";
    with_work_queue(keep_one, |site| {
        let work = roll_out_hidden_defect(site, &[1], "forgetful");
        site.select_release(1);
        site.follow("After a majority");
        assert_running(site, &[1], "first");
        work.assert_intact(&[1]);
    });
}
