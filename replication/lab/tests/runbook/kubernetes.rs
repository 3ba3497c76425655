//! The recipes for Kubernetes, with a stand-in for `kubectl`.

use crate::site::{Site, kubernetes_procedure};
use crate::work::{Work, assert_running, stage_release, with_work_queue};

const ALL: &[u32] = &[1, 2, 3];

/// Gives the servers the pids of pods, and saves the first release as an image.
const AS_PODS: &str = "sed -i 's/pid: 1/pid: 0/; s/pid: 2/pid: 1/; s/pid: 3/pid: 2/' inventory.yml
    mkdir images
    cp releases/$name-1 images/$name:0.1.0";

fn recipe(site: &Site, heading: &str) -> String {
    site.adapt(&(kubernetes_procedure("Upgrade") + &kubernetes_procedure(heading)))
}

fn push_image(site: &Site, release: &str) {
    stage_release(site, release);
    site.run("cp releases/$name-2 images/$name:0.2.0; sed -i s/:0.1.0/:0.2.0/ kubernetes.yaml");
}

#[test]
fn the_rehearsal_stops_one_defect_and_the_rollback_changes_no_answer_of_another() {
    with_work_queue(AS_PODS, |site| {
        let work = Work::start(ALL);
        let upgrade = recipe(site, "Rehearse and roll out");
        let processes = site.processes();
        push_image(site, "wrong-timer");
        let errors = site.run_to_failure(&upgrade);
        assert!(errors.contains("--accept deadlines"), "{errors}");
        assert_eq!(site.processes(), processes);

        push_image(site, "forgetful");
        site.run(&upgrade);
        work.add_rare_jobs();
        assert!(work.refused_jobs() > 0);
        site.run("sed -i s/:0.2.0/:0.1.0/ kubernetes.yaml");
        site.run(&recipe(site, "Roll back all pods"));
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}

#[test]
fn a_single_pod_with_wrong_results_rejoins() {
    with_work_queue(AS_PODS, |site| {
        let work = Work::start(&[1, 2]);
        stage_release(site, "forgetful");
        site.run(
            "install releases/$name-2 machine-3/programs/$name
            on 3 systemctl restart $name
            await 3 ready",
        );
        work.add_rare_jobs();
        site.run("ctl 3 snapshot");
        site.run(&recipe(site, "Roll back one pod"));
        assert_running(site, ALL, "first");
        work.assert_intact(ALL);
    });
}
