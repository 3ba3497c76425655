//! The procedures for a faulty command and for a new program, while clients write and retry.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use harness::poll;
use lab::jobs::{Command, Jobs};
use raft_client::{Error, ProposeError};

use crate::site::Site;

type Client = raft_client::Client<Command, u64, (), Jobs>;

/// The headings of the runbook that only this module follows.
pub const HEADINGS: [&str; 5] =
    ["Find the command", "Stop and review", "Go back", "Rehearse an upgrade", "Move to disk"];

const SHOP: &str = "the-token-of-the-shop";
const SCRIPT: &str = "the-token-of-a-faulty-script";

/// Limits each client to 50 writes per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);

/// The script that the runbook expects from the author of a service.
const COPY_STATE: &str = r#"#!/bin/bash
set -euo pipefail
post() { curl -sSf --noproxy '*' -H 'Content-Type: application/json' -X POST "$@"; }
new() { post --oauth2-bearer "$(<clients/tokens)" "http://10.0.0.1:8080$@"; }
post "$1/v1/query" -d null | jq '{Import: .}' | new /v1/command -H "Idempotency-Key: $(new /v1/ids)" -d @-
"#;

#[test]
fn the_same_program_serves_again_after_a_poison_and_has_every_answered_command() {
    with_queue(|site, load| {
        let poison = Command::Enqueue { name: "poison".into(), delay_seconds: u64::MAX };
        let retried = poison.clone();
        let retrying_client = thread::spawn(move || propose_until_final(&client(SHOP), &retried));
        let index = index_of_panic(site);

        let replay = site.run(
            "stop_and_back_up
            ! ./$name --local 1 --from latest.backup 2>&1",
        );
        assert!(replay.contains(&format!("has panicked at entry {index}")), "{replay}");

        site.run(&format!("sed -i /{SCRIPT}/d clients/tokens"));
        let review = go_back(site, &index);
        assert!(review.contains(r#""delay_seconds":18446744073709551615"#), "{review}");

        assert_eq!(code_of(retrying_client.join().unwrap()), "expired");
        assert_eq!(code_of(client(SCRIPT).propose(&poison)), "unauthorized");
        assert_eq!(load.missing_jobs(), BTreeSet::new());
    });
}

#[test]
fn undoing_a_mistake_loses_only_the_commands_that_it_lists() {
    with_queue(|site, load| {
        // After this restore, the index of a command differs from its position in the log.
        site.run("stop_and_back_up; restore");
        load.await_further_writes();
        let mistake = client(SCRIPT).propose(&Command::Clear).unwrap();
        load.await_further_writes();

        site.follow("Find the command");
        let index = site.run(r#"jq -r 'select(.command == "Clear").index' commands.jsonl"#);
        assert_eq!(index.trim(), mistake.to_string());
        go_back(site, index.trim());

        let dropped = site.run("jq -r '.command | objects.Enqueue.name' dropped.jsonl");
        let dropped: BTreeSet<String> = dropped.lines().map(str::to_owned).collect();
        let missing = load.missing_jobs();
        assert!(!missing.is_empty() && missing.is_subset(&dropped), "{missing:?} {dropped:?}");
    });
}

#[test]
fn a_move_to_disk_keeps_each_job_under_its_id() {
    with_queue(|site, load| {
        let rehearsal = site.follow("Rehearse an upgrade");
        assert!(rehearsal.contains("The copy runs at http://127.0.0.1"), "{rehearsal}");

        let new_program = env!("CARGO_BIN_EXE_jobs-on-disk");
        site.run(&format!(
            "mv $name $name.old
            cp '{new_program}' $name
            install /dev/stdin copy-state <<'END'\n{COPY_STATE}END"
        ));
        site.follow("Move to disk");
        site.run("for pid in $(pids); do ssh server-$pid \"ls $data/*.database\"; done");

        // A cluster that began at index 1 would overwrite the old jobs now.
        load.await_further_writes();
        assert_eq!(load.missing_jobs(), BTreeSet::new());
    });
}

/// Runs a test with a cluster of the program `jobs` that already answered some writes.
fn with_queue(test: impl FnOnce(&Site, &Load)) {
    let prepare = format!(
        r#""$GENERATE" jobs 8080 '--insecure --tokens clients/tokens --drain 0'
        printf '%s\n' {SHOP} {SCRIPT} >clients/tokens"#
    );
    Site::with_program(Path::new(env!("CARGO_BIN_EXE_jobs")), &prepare, |site| {
        site.follow("First start");
        let load = Load::start();
        load.await_further_writes();
        test(site, &load);
    });
}

/// Waits until a server panics, and returns the index in its message.
fn index_of_panic(site: &Site) -> String {
    let logs = || site.run("for pid in $(pids); do ssh server-$pid journalctl -u $name; done");
    let logs = poll("a panic", logs, |logs| logs.contains("has panicked at entry "));
    let (_, rest) = logs.split_once("has panicked at entry ").unwrap();
    rest.chars().take_while(char::is_ascii_digit).collect()
}

/// Returns what the operator sees before the restore.
fn go_back(site: &Site, index: &str) -> String {
    let setting = format!("index={index}");
    let review = site.follow_with("Stop and review", &setting);
    site.follow_with("Go back", &setting);
    review
}

fn client(token: &str) -> Client {
    let urls = (1..=3).map(|pid| format!("http://10.0.0.{pid}:8080"));
    Client::builder(urls).token(token).build().unwrap()
}

/// Repeats a command under one id until it gets a response, or until that id expires.
fn propose_until_final(client: &Client, command: &Command) -> Result<u64, ProposeError> {
    let mut result = client.propose(command);
    while let Err(ProposeError::Unknown { id, source }) = &result {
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
        for _ in 0..4 {
            let load = Arc::downgrade(&load);
            thread::spawn(move || enqueue(&load));
        }
        load
    }

    fn await_further_writes(&self) {
        let count = || self.answered.lock().unwrap().len();
        let before = count();
        poll("answers to further writes", count, |count| *count >= before + 50);
    }

    /// Checks that no job exists twice. Returns the names of the answered jobs that are not under their ids.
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
