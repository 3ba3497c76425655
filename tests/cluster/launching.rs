//! The files of `docs/launching.md` give the example `sum` the variables that it needs. No launcher
//! runs here, and the jobs have one rank, because the next port might not be free.

use std::process::Command;

use harness::{Process, Site, command, example, free_address};

const SLURM: &str = include_str!("../../docs/deploy/sum.sbatch");
const KUBERNETES: &str = include_str!("../../docs/deploy/sum.yaml");

/// Stands in for Slurm. It places three ranks, and prints the environment of the program.
const SRUN: &str = r#"srun() {
    case "$*" in
        "--label hostname") printf '10: c\n2: b\n0: a\n' ;;
        *./sum) echo $HOSTS, $PORT, $CLUSTER ;;
    esac
}"#;

/// Runs the only rank of a job, after replacing its hosts and its port.
fn assert_sum_runs(sum: &mut Command) {
    let address = free_address().to_string();
    let (host, port) = address.rsplit_once(':').unwrap();
    let finished = Process::spawn(sum.env("HOSTS", host).env("PORT", port)).finish();
    assert_eq!(finished.stdout, ["the pids add up to 0"], "{finished:?}");
    assert_eq!(finished.code, Some(0));
}

#[test]
fn the_script_for_slurm_lists_the_hosts_by_rank_and_derives_the_rest_from_the_job_id() {
    let site = Site::empty();
    site.write("sum.sbatch", format!("{SRUN}\n{SLURM}"));
    let mut script = site.command("sh");
    let finished = Process::spawn(script.arg("sum.sbatch").env("SLURM_JOB_ID", "203")).finish();
    assert_eq!(finished.stdout, ["a b c, 10300, slurm-203"], "{finished:?}");

    assert_sum_runs(command(example("sum")).env("CLUSTER", "slurm-203").env("SLURM_PROCID", "0"));
}

#[test]
fn the_manifest_for_kubernetes_has_a_host_for_each_pod_and_sets_all_variables() {
    let value = |key: &str| KUBERNETES.split_once(key).unwrap().1.lines().next().unwrap();
    let pods: usize = value("completions: ").parse().unwrap();
    assert!(value("parallelism: ").starts_with(&format!("{pods} ")));
    let hosts =
        Vec::from_iter((0..pods).map(|rank| format!("sum-{rank}.{}", value("subdomain: "))));
    assert_eq!(value("value: "), hosts.join(" "));

    let (_, environment) = KUBERNETES.split_once("env:").unwrap();
    let names = environment.lines().filter_map(|line| line.trim().strip_prefix("- name: "));
    let names = Vec::from_iter(names);
    assert_eq!(names, ["HOSTS", "PORT", "CLUSTER"]);
    assert_sum_runs(command(example("sum")).env("CLUSTER", "uid").env("JOB_COMPLETION_INDEX", "0"));
}
