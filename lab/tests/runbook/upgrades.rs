//! A good and a defective release, on systemd and on Kubernetes.

use lab::jobs::{Command, ID_ERROR, Jobs};

use crate::queue::{CORRECTED, SHOP, WRONG_IDS, client, client_of, stage_release, with_queue};
use crate::site::{kubernetes_procedure, procedure};
use crate::warnings::break_snapshots_of;

/// The headings of the runbook that only this module follows.
pub const HEADINGS: [&str; 3] = ["Rehearse", "Roll back", "If most servers keep the wrong state"];

const PROCESS_IDS: &str =
    "for pid in 1 2 3; do ssh server-$pid systemctl show -P MainPID $name; done";

#[test]
fn the_rehearsal_stops_a_defective_release_and_admits_a_good_one() {
    with_queue(|site| {
        let upgrade = procedure("Rehearse") + &procedure("Roll out");
        let processes = site.run(PROCESS_IDS);
        stage_release(site, WRONG_IDS);
        site.follow("Back up");
        let errors = site.run_to_failure(&upgrade);
        assert!(errors.contains("there are no commands to compare"), "{errors}");

        // After these snapshots, only the base of the backup leads to the commands.
        let jobs = enqueue("early");
        site.run("take_snapshots");
        let errors = site.run_to_failure(&upgrade);
        assert!(errors.contains("the programs respond differently"), "{errors}");
        assert_eq!(site.run(PROCESS_IDS), processes);

        site.run(&format!("install '{CORRECTED}' $name"));
        let output = site.run(&upgrade);
        assert_eq!(output.matches("replayed commands: 10,").count(), 2, "{output}");
        assert_all_servers_answer(&jobs);

        site.follow("Finish");
        assert_eq!(site.run("./raftctl log latest.backup"), "");
    });
}

#[test]
fn a_defective_release_changes_no_earlier_job_and_a_rollback_heals_the_later_ones() {
    with_queue(|site| {
        let mut jobs = enqueue("early");
        stage_release(site, WRONG_IDS);
        site.follow("Roll out");
        assert_all_servers_answer(&jobs);

        jobs.extend(with_correct_ids(enqueue("late")));
        site.run("ctl 3 snapshot");
        assert_eq!(site.follow("Roll back"), "server 3 keeps the wrong state\n");
        site.follow("Lost disk");
        assert_all_servers_answer(&jobs);
    });
}

#[test]
fn a_restore_heals_a_cluster_whose_majority_has_saved_the_wrong_state() {
    with_queue(|site| {
        site.follow("Back up");
        let mut jobs = enqueue("early");
        stage_release(site, WRONG_IDS);
        site.follow_to_failure("Rehearse");
        site.follow("Roll out");
        // A server that rejoins must not apply the early commands either.
        site.run("set_data_aside 1; ssh server-1 systemctl start $name; await 1 ready");
        assert_all_servers_answer(&jobs);

        jobs.extend(with_correct_ids(enqueue("late")));
        site.run("take_snapshots; back_up 1");
        assert_eq!(site.follow("Roll back").matches("keeps the wrong state").count(), 3);
        // Among equal logs, this picks the last server, whose history is complete.
        site.follow("If most servers keep the wrong state");
        assert_all_servers_answer(&jobs);
    });
}

#[test]
fn a_failed_snapshot_stops_a_rollout_before_any_restart() {
    with_queue(|site| {
        enqueue("early");
        stage_release(site, WRONG_IDS);
        break_snapshots_of(site, 3);
        let processes = site.run(PROCESS_IDS);
        site.follow_to_failure("Roll out");
        assert_eq!(site.run(PROCESS_IDS), processes);
        site.run("for pid in $(pids); do cmp $name.old server-$pid/opt/$name; done");
    });
}

#[test]
fn on_kubernetes_a_defect_that_the_rehearsal_misses_changes_no_earlier_job() {
    with_queue(|site| {
        let functions = kubernetes_procedure("Upgrade");
        let upgrade = functions.clone() + &kubernetes_procedure("Rehearse and roll out");
        site.run(&format!("{functions}back_up 0"));
        let mut jobs = enqueue("early");
        stage_release(site, WRONG_IDS);
        site.run("mkdir images; cp $name.old images/$name:0.1.0; cp $name images/$name:0.2.0");
        site.run("sed -i s/:0.1.0/:0.2.0/ kubernetes.yaml");

        let processes = site.run(PROCESS_IDS);
        let errors = site.run_to_failure(&upgrade);
        assert!(errors.contains("the programs respond differently"), "{errors}");
        assert_eq!(site.run(PROCESS_IDS), processes);

        // The operator rehearses another program than the one in the image.
        site.run("cp $name.old $name");
        site.run(&upgrade);
        assert_all_servers_answer(&jobs);

        jobs.extend(with_correct_ids(enqueue("late")));
        site.run("ctl 3 snapshot; sed -i s/:0.2.0/:0.1.0/ kubernetes.yaml");
        let verdict = site.run(&(functions + &kubernetes_procedure("Roll back")));
        assert_eq!(verdict, "pod 2 may keep the wrong state\n");
        assert_eq!(client_of(1).query(&()).unwrap(), jobs);
        assert_eq!(client_of(2).query(&()).unwrap(), jobs);
    });
}

/// Enqueues ten jobs, and returns them under the ids in the responses.
fn enqueue(prefix: &str) -> Jobs {
    let client = client(SHOP);
    let mut jobs = Jobs::new();
    for number in 0..10 {
        let name = format!("{prefix} {number}");
        let command = Command::Enqueue { name: name.clone(), delay_seconds: 60 };
        jobs.insert(client.propose(&command).unwrap(), name);
    }
    jobs
}

/// Returns the jobs of the defective release, as the first release would have stored them.
fn with_correct_ids(jobs: Jobs) -> Jobs {
    let correct = |id: u64| id.checked_sub(ID_ERROR).expect("the defective release does not run");
    jobs.into_iter().map(|(id, name)| (correct(id), name)).collect()
}

#[track_caller]
fn assert_all_servers_answer(jobs: &Jobs) {
    for pid in 1..=3 {
        assert_eq!(client_of(pid).query(&()).unwrap(), *jobs, "server {pid}");
    }
}
