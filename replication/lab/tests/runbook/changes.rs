//! The procedures for a faulty command and for a new program, while clients write and retry.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use harness::poll;
use raft_service_client::{Error, ProposeError};
use replication_lab::jobs::Command;

use crate::queue::{CORRECTED, Client, SCRIPT, SHOP, WRONG_IDS, client, stage_release, with_queue};
use crate::site::{Site, procedure};

/// Limits each client to 5 writes per second, which leaves the CPU to Ansible.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// The script that the runbook expects from the author of a service.
const COPY_STATE: &str = r#"#!/bin/bash
set -euo pipefail
post() { curl -sSf --noproxy '*' -H 'Content-Type: application/json' -X POST "$@"; }
new() { post --oauth2-bearer "$(<clients/tokens)" "http://10.0.0.1:8080$@"; }
post "$1/v1/query" -d null | jq '{Import: .}' | new /v1/command -H "Idempotency-Key: $(new /v1/ids)" -d @-
"#;

#[test]
fn the_same_program_serves_again_after_a_poison_and_has_every_answered_command() {
    with_load(|site, load| {
        let poison = Command::Enqueue { name: "poison".into(), delay_seconds: u64::MAX };
        let retried = poison.clone();
        let retrying_client = thread::spawn(move || propose_until_final(&client(SHOP), &retried));
        let index = index_of_panic(site);

        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        site.play(&format!("restore.yml -e before={index}"));
        let review = site.run(&format!("raftctl log backups/replaced-* --from {index}"));
        assert!(review.contains(r#""delay_seconds":18446744073709551615"#), "{review}");

        assert_eq!(code_of(retrying_client.join().unwrap()), "expired");
        assert_eq!(code_of(client(SCRIPT).propose(&poison)), "unauthorized");
        assert_eq!(load.missing_jobs(), BTreeSet::new());
    });
}

#[test]
fn the_log_names_the_caller_of_a_poison_and_only_a_faithful_fix_passes_the_rehearsal() {
    with_load(|site, load| {
        site.run("ctl 1 snapshot");
        load.await_further_writes();
        let poison = Command::Enqueue { name: "poison".into(), delay_seconds: u64::MAX };
        let retrying_client = thread::spawn(move || propose_until_final(&client(SCRIPT), &poison));
        let index = index_of_panic(site);
        let logs = poll("the caller", || logs(site), |logs| logs.contains(r#"caller="script""#));
        assert!(!logs.contains(r#"caller="shop""#), "{logs}");

        let rehearsal = format!("index={index}\n{}", site.adapt(&procedure("Rehearse the fix")));
        stage_release(site, WRONG_IDS);
        let errors = site.run_to_failure(&rehearsal);
        assert!(errors.contains("is the first with another response"), "{errors}");
        site.run("cp releases/$name-{1,2}");
        let errors = site.run_to_failure(&rehearsal);
        assert!(errors.contains(&format!("panicked at entry {index}")), "{errors}");
        stage_release(site, CORRECTED);
        site.run(&rehearsal);

        site.follow("Install the fix");
        assert_eq!(retrying_client.join().unwrap().unwrap().to_string(), index);
        assert_eq!(load.missing_jobs(), BTreeSet::new());
    });
}

#[test]
fn undoing_a_mistake_behind_a_snapshot_loses_only_the_commands_that_it_lists() {
    with_load(|site, load| {
        // After this restore, the index of a command differs from its position in the log.
        site.play("restore.yml");
        site.run("ctl 1 backup - >monday.backup");
        load.await_further_writes();
        let script = client(SCRIPT);
        let id = script.new_id().unwrap();
        let retried = Command::Enqueue { name: "retried".into(), delay_seconds: 60 };
        script.propose_once(id, &retried).unwrap();
        let mistake = script.propose(&Command::Clear).unwrap();
        script.propose_once(id, &retried).unwrap();
        load.await_further_writes();
        site.run("for machine in 1 2 3; do await $machine ready; ctl $machine snapshot; done");

        // The snapshots have replaced the command, so the restore fails without a base.
        site.assert_harmless(&format!("restore.yml -e before={mistake}"), "already includes entry");
        site.follow("Find the command");
        let find = r#"jq -r 'select(.command == "Clear").index' commands.jsonl"#;
        assert_eq!(site.run(find), format!("{mistake}\n"));
        site.follow_with("Go back", &format!("index={mistake}"));

        let dropped = site.run("jq -r '.command | objects.Enqueue.name' dropped.jsonl");
        let dropped: BTreeSet<String> = dropped.lines().map(str::to_owned).collect();
        let missing = load.missing_jobs();
        assert!(!missing.is_empty() && missing.is_subset(&dropped), "{missing:?} {dropped:?}");
        let jobs = script.query(&()).unwrap();
        assert!(jobs.values().any(|name| name == "retried") && !dropped.contains("retried"));
    });
}

#[test]
fn a_migration_keeps_each_job_under_its_id() {
    with_load(|site, load| {
        stage_release(site, CORRECTED);
        site.run(&format!("install /dev/stdin copy-state <<'END'\n{COPY_STATE}END"));
        site.follow("Migrate the state");

        // A cluster that began at index 1 would overwrite the old jobs now.
        load.await_further_writes();
        assert_eq!(load.missing_jobs(), BTreeSet::new());
    });
}

/// Runs a test with a cluster of the program `jobs`, after a first backup and some answered writes.
fn with_load(test: impl FnOnce(&Site, &Load)) {
    with_queue(|site| {
        site.run("ctl 1 backup - >monday.backup");
        let load = Load::start();
        load.await_further_writes();
        test(site, &load);
    });
}

/// Waits until a server panics, and returns the index in its message.
fn index_of_panic(site: &Site) -> String {
    let logs = poll("a panic", || logs(site), |logs| logs.contains("has panicked at entry "));
    let (_, rest) = logs.split_once("has panicked at entry ").unwrap();
    rest.chars().take_while(char::is_ascii_digit).collect()
}

fn logs(site: &Site) -> String {
    site.run("for pid in 1 2 3; do on $pid journalctl -u $name; done")
}

/// Repeats a command under one id until it gets a response, or until that id expires.
fn propose_until_final(client: &Client, command: &Command) -> Result<u64, ProposeError> {
    let mut result = client.propose(command);
    while let Err(ProposeError::Unknown { id, source, .. }) = &result {
        if matches!(source, Error::Service(problem) if problem.code == "expired") {
            break;
        }
        thread::sleep(WRITE_INTERVAL);
        result = client.propose_once(*id, command);
    }
    result
}

fn code_of(result: Result<u64, ProposeError>) -> String {
    match result {
        Err(
            ProposeError::NotApplied(Error::Service(problem))
            | ProposeError::Unknown { source: Error::Service(problem), .. },
        ) => problem.code,
        other => panic!("the service has not refused the command: {other:?}"),
    }
}

/// Clients that enqueue jobs with distinct names. Dropping this ends them.
#[derive(Default)]
struct Load {
    next_number: AtomicU64,
    answered: Mutex<Vec<(u64, String)>>,
}

impl Load {
    fn start() -> Arc<Self> {
        let load = Arc::default();
        for _ in 0..2 {
            let load = Arc::downgrade(&load);
            thread::spawn(move || enqueue(&load));
        }
        load
    }

    fn await_further_writes(&self) {
        let count = || self.answered.lock().unwrap().len();
        let before = count();
        poll("answers to further writes", count, |count| *count >= before + 20);
    }

    /// Checks that no job exists twice. Returns the names of the answered jobs that are not under
    /// their ids.
    fn missing_jobs(&self) -> BTreeSet<String> {
        self.await_further_writes();
        let answered = self.answered.lock().unwrap().clone();
        let jobs = client(SHOP).query(&()).unwrap();
        let names: BTreeSet<&String> = jobs.values().collect();
        assert_eq!(names.len(), jobs.len(), "a command was applied twice");
        println!("{} commands were answered, and {} jobs exist", answered.len(), jobs.len());
        let missing = answered.into_iter().filter(|(id, name)| jobs.get(id) != Some(name));
        missing.map(|(_, name)| name).collect()
    }
}

fn enqueue(load: &Weak<Load>) {
    let client = client(SHOP);
    let next_number = |load: Arc<Load>| load.next_number.fetch_add(1, Ordering::Relaxed);
    while let Some(number) = load.upgrade().map(next_number) {
        let name = format!("job {number}");
        let command = Command::Enqueue { name: name.clone(), delay_seconds: 60 };
        // Without a response, the test expects only that the job exists at most once.
        if let Ok(id) = propose_until_final(&client, &command) {
            let Some(load) = load.upgrade() else { return };
            load.answered.lock().unwrap().push((id, name));
        }
        thread::sleep(WRITE_INTERVAL);
    }
}
