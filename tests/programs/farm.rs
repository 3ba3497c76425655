//! Runs the example `farm` through each mishap in its table, and gives it files as users save them.
//! The lines that its processes print are the ledger.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use harness::{BOUND, Process, Signal, Site, example, in_shell, wait_until};
use raft_cluster::{Envelope, Mailbox, Pid, Server};
use serde_json::{Value, json};

const BOSS: u32 = 1;
const ALL: [u32; 3] = [BOSS, 2, 3];

const TASKS: &str = "tasks.json";
const RESULTS: &str = "results.jsonl";

/// The seconds of tasks that succeed, fail, and never end.
const SHORT: f64 = 0.1;
const INVALID: f64 = -1.0;
const ENDLESS: f64 = 1e6;

struct Farm {
    processes: BTreeMap<u32, Process>,
    ledger: Vec<String>,
    site: Site,
}

impl Farm {
    fn at(site: Site) -> Self {
        Self { processes: BTreeMap::new(), ledger: Vec::new(), site }
    }

    /// Configures these servers, and writes the tasks.
    fn new(pids: &[u32], tasks: &[f64]) -> Self {
        let farm = Self::at(Site::of(pids));
        farm.write_tasks(tasks);
        farm
    }

    /// Writes a task for each of these durations, with ids from 1 on.
    fn write_tasks(&self, tasks: &[f64]) {
        let task = |(id, seconds)| json!({"id": id, "seconds": seconds});
        let tasks: Vec<_> = (1..).zip(tasks).map(task).collect();
        self.site.write(TASKS, serde_json::to_string_pretty(&tasks).unwrap());
    }

    fn spawn(&self, pid: u32) -> Process {
        Process::spawn(self.site.command(example("farm")).arg(pid.to_string()))
    }

    fn start(&mut self, pids: &[u32]) {
        for &pid in pids {
            self.processes.insert(pid, self.spawn(pid));
            // A worker that listens also handles signals. The boss may be gone again at once.
            if pid != BOSS {
                wait_until(|| UnixStream::connect(self.site.socket(pid)).is_ok());
            }
        }
    }

    /// Starts the boss after a line of shell, such as `umask 022`.
    fn start_boss_after(&mut self, setup: &str) {
        let mut boss = self.site.command(example("farm"));
        boss.arg(BOSS.to_string());
        self.processes.insert(BOSS, Process::spawn(&mut in_shell(setup, &boss)));
    }

    /// Starts a server that the test plays.
    fn play(&self, pid: u32) -> (Mailbox, Server) {
        Server::start(&self.site.config(), Pid::new(pid)).unwrap()
    }

    /// Waits for a line of a server that the test has not seen yet.
    fn await_line(&mut self, pid: u32, text: &str) {
        self.ledger.extend(self.processes[&pid].stdout.until(text));
    }

    /// Returns the exit code of a server, once it has ended.
    fn await_exit(&mut self, pid: u32) -> Option<i32> {
        let finished = self.processes.remove(&pid).unwrap().finish();
        println!("server {pid}: {}", finished.text());
        self.ledger.extend(finished.stdout);
        self.ledger.extend(finished.stderr);
        finished.code
    }

    /// Waits until the boss fails, and checks the end of its output.
    #[track_caller]
    fn await_failure(&mut self, text: &str) {
        assert_eq!(self.await_exit(BOSS), Some(1));
        self.assert_last_line(text);
    }

    #[track_caller]
    fn assert_last_line(&self, text: &str) {
        let line = self.ledger.last().unwrap();
        assert!(line.contains(text), "{line}");
    }

    /// Stops these servers at once. The boss must have tasks left, and each worker must succeed.
    fn stop(&mut self, pids: &[u32]) {
        for pid in pids {
            self.processes[pid].signal(Signal::TERM);
        }
        for &pid in pids {
            match pid {
                BOSS => self.await_failure("tasks have no result yet"),
                worker => assert_eq!(self.await_exit(worker), Some(0)),
            }
        }
    }

    fn kill(&mut self, pid: u32) {
        self.processes[&pid].signal(Signal::KILL);
        assert_eq!(self.await_exit(pid), None);
    }

    /// Waits until the boss succeeds, and stops the workers. Each task must have one result.
    #[track_caller]
    fn finish(&mut self, tasks: u32) {
        assert_eq!(self.await_exit(BOSS), Some(0));
        let workers: Vec<_> = self.processes.keys().copied().collect();
        self.stop(&workers);
        assert_eq!(self.done(), Vec::from_iter(1..=tasks));
    }

    /// Runs the boss and worker 2 until all tasks have a result, and returns those that ran.
    #[track_caller]
    fn run(&mut self) -> Vec<u32> {
        self.ledger.clear();
        self.start(&[2, BOSS]);
        assert_eq!(self.await_exit(BOSS), Some(0));
        self.stop(&[2]);
        self.begun()
    }

    /// Returns the lines in the file of results.
    fn results(&self) -> Vec<Value> {
        let text = self.site.read(RESULTS);
        let lines = text.trim_prefix('\u{feff}').lines().filter(|line| !line.is_empty());
        lines.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Returns the ids in the file of results, sorted.
    fn done(&self) -> Vec<u32> {
        let id = |line: &Value| line[0].as_u64().unwrap() as u32;
        let mut ids: Vec<_> = self.results().iter().map(id).collect();
        ids.sort_unstable();
        ids
    }

    /// Returns the id in each line such as "task 7 begins at worker 2", sorted.
    fn begun(&self) -> Vec<u32> {
        let id = |line: &String| line.strip_prefix("task ")?.split_once(" begins")?.0.parse().ok();
        let mut ids: Vec<_> = self.ledger.iter().filter_map(id).collect();
        ids.sort_unstable();
        ids
    }
}

fn next_question(mailbox: &Mailbox) -> Envelope {
    mailbox.inbox.recv_timeout(BOUND).unwrap()
}

#[test]
fn graceful_stops_of_each_server_and_of_all_lose_and_repeat_no_task() {
    // More than the restarts can use up, however long they take.
    let mut farm = Farm::new(&ALL, &[SHORT; 10_000]);
    farm.start(&ALL);
    for pids in [&[2][..], &[BOSS], &[2, 3], &ALL] {
        for &pid in pids {
            farm.ledger.extend(farm.processes[&pid].stdout.unread());
            farm.await_line(pid, "task ");
        }
        farm.stop(pids);
        farm.start(pids);
    }
    for pid in ALL {
        farm.await_line(pid, "task ");
    }
    farm.stop(&ALL);

    let done = farm.done();
    assert_eq!(farm.begun(), done);
    assert!(done.is_sorted_by(|a, b| a < b), "a task has two results: {done:?}");
}

#[test]
fn the_tasks_of_a_crashed_worker_go_to_the_end_of_the_queue_and_get_three_attempts() {
    let mut farm = Farm::new(&[BOSS, 2], &[ENDLESS, ENDLESS, SHORT, SHORT]);
    farm.start(&[BOSS, 2]);
    farm.await_line(2, "begins");
    farm.await_line(2, "begins");
    farm.kill(2);

    farm.start(&[2]);
    farm.await_line(BOSS, "is done");
    farm.await_line(BOSS, "is done");
    for _ in 0..3 {
        farm.await_line(2, "begins");
    }
    farm.kill(2);

    // Retries run one at a time, so each crash costs only one attempt.
    for _ in 0..3 {
        farm.start(&[2]);
        farm.await_line(2, "begins");
        farm.kill(2);
    }
    farm.await_failure("2 tasks have no result yet");
    assert_eq!(farm.begun(), [1, 1, 1, 2, 2, 2, 3, 4]);
    assert_eq!(farm.done(), [3, 4]);
}

#[test]
fn the_run_after_a_crash_of_the_boss_does_the_tasks_that_have_no_result() {
    let mut farm = Farm::new(&ALL, &[0.0; 20]);
    let tasks = farm.site.read(TASKS);
    let (mailbox, slow) = farm.play(2);
    farm.start(&[BOSS]);
    let _held = [next_question(&mailbox), next_question(&mailbox)];
    farm.start(&[3]);
    for _ in 0..18 {
        farm.await_line(BOSS, "is done");
    }
    farm.kill(BOSS);
    drop(slow);

    farm.start(&[BOSS, 2]);
    farm.finish(20);
    assert_eq!(farm.begun(), Vec::from_iter(1..=20));
    assert_eq!(farm.site.read(TASKS), tasks);
}

#[test]
fn a_task_that_fails_is_left_to_the_next_run() {
    let mut farm = Farm::new(&ALL, &[SHORT, INVALID, SHORT]);
    farm.start(&ALL);
    farm.await_line(BOSS, "task 2 fails");
    farm.assert_last_line("negative");
    farm.await_failure("1 task has no result yet");

    farm.write_tasks(&[SHORT; 3]);
    farm.start(&[BOSS]);
    farm.finish(3);
    assert_eq!(farm.begun(), [1, 2, 2, 3]);
}

#[test]
fn a_worker_that_fails_every_task_takes_most_of_a_run_but_loses_none() {
    let mut farm = Farm::new(&ALL, &[0.0; 20]);
    let (broken_mailbox, broken) = farm.play(2);
    let (slow_mailbox, slow) = farm.play(3);
    farm.start(&[BOSS]);
    let held = [next_question(&slow_mailbox), next_question(&slow_mailbox)];
    for _ in 0..18 {
        broken.asker().refuse(&next_question(&broken_mailbox), "disk full").unwrap();
    }
    for question in held {
        slow.asker().answer_json(&question, "at last").unwrap();
    }
    farm.await_failure("18 tasks have no result yet");
    drop((broken, slow));

    farm.start(&ALL);
    farm.finish(20);
}

#[test]
fn a_task_that_hangs_is_named_and_keeps_its_slot_until_its_worker_restarts() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 5]);
    let (mailbox, worker) = farm.play(2);
    farm.start(&[BOSS]);
    let hung: Value = next_question(&mailbox).parse_json().unwrap();
    for _ in 0..4 {
        worker.asker().answer_json(&next_question(&mailbox), "at once").unwrap();
    }
    farm.await_line(BOSS, &format!("task {} is running at worker 2", hung["id"]));
    assert!(mailbox.inbox.is_empty());
    drop(worker);

    farm.start(&[2]);
    farm.finish(5);
    assert_eq!(json!(farm.begun()), json!([hung["id"]]));
}

#[test]
fn one_command_runs_the_farm_and_continues_after_ctrl_c() {
    let mut farm = Farm::at(Site::empty());
    let start = |farm: &mut Farm| {
        farm.processes.insert(BOSS, Process::spawn(&mut farm.site.command(example("farm"))));
    };
    start(&mut farm);
    farm.await_line(BOSS, "is done");
    farm.processes[&BOSS].signal(Signal::INT);
    farm.await_failure("tasks have no result yet");

    start(&mut farm);
    farm.finish(60);
    assert_eq!(farm.begun(), Vec::from_iter(1..=60));
}

#[test]
fn boss_and_worker_survive_a_stray_message() {
    let mut farm = Farm::new(&ALL, &[SHORT; 10_000]);
    farm.start(&[BOSS, 2]);
    let (mailbox, stranger) = farm.play(3);
    for pid in [BOSS, 2] {
        mailbox.outbox.send(Envelope::to(Pid::new(pid), "hello")).unwrap();
        stranger.flush(Pid::new(pid), BOUND).unwrap();
    }
    stranger.shutdown().unwrap();
    // A service handles its inbox before it exits, so a failure would show in its last words.
    farm.stop(&[BOSS, 2]);
}

#[test]
fn a_second_boss_refuses_to_start() {
    let mut farm = Farm::new(&[BOSS, 2], &[ENDLESS]);
    farm.start(&[BOSS, 2]);
    farm.await_line(2, "begins");
    // The lock must not depend on a file that users replace.
    fs::remove_file(farm.site.path(RESULTS)).unwrap();
    let second = farm.spawn(BOSS).finish();
    assert_eq!(second.code, Some(1));
    assert!(second.text().contains("another boss is running"), "{}", second.text());
}

#[test]
#[cfg(target_os = "linux")]
fn a_file_system_without_locks_is_not_taken_for_a_second_boss() {
    harness::with_system_faults(&["flock:ENOLCK:100"], || {
        let boss = Farm::new(&[BOSS, 2], &[SHORT]).spawn(BOSS).finish();
        // The fault occurs in the boss, so pass on its report to the harness.
        eprintln!("{}", boss.stderr.join("\n"));
        assert_eq!(boss.code, Some(1));
        assert!(boss.text().contains("No locks available"));
        assert!(!boss.text().contains("another boss"));
    });
}

#[test]
fn an_edited_task_runs_again_and_the_last_line_with_its_id_has_its_result() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 3]);
    assert_eq!(farm.run(), [1, 2, 3]);
    // The first number needs all its digits, and the second one undoes the edit.
    for seconds in [0.012_345_678_901_234_567, 0.0] {
        farm.write_tasks(&[0.0, seconds, 0.0]);
        assert_eq!(farm.run(), [2]);
        let line = json!([2, format!("slept for {seconds} s"), {"id": 2, "seconds": seconds}]);
        assert_eq!(farm.results().last(), Some(&line));
    }
}

#[test]
fn a_task_keeps_its_result_if_only_its_spelling_changes() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0, 0.01]);
    assert_eq!(farm.run(), [1, 2]);
    farm.site.write(TASKS, r#"[{"seconds": 1e-2, "id": 2}, {"seconds": 0, "id": 1}]"#);
    assert!(farm.run().is_empty());
}

#[test]
fn the_result_of_another_type_of_task_does_not_count() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0]);
    farm.site.write(RESULTS, format!("{}\n", json!([1, {"bytes": 7}, {"id": 1, "path": "a"}])));
    assert_eq!(farm.run(), [1]);
}

#[test]
fn a_line_without_a_task_counts_by_its_id() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 3]);
    farm.site.write(RESULTS, "[1,\"slept for 0.5 s\"]\n[3,\"slept for 1 s\"]\n");
    assert_eq!(farm.run(), [2]);
    assert_eq!(farm.done(), [1, 2, 3]);
}

#[test]
fn the_boss_removes_an_unfinished_last_line_at_its_start_and_says_so() {
    for remains in
        ["[2,\"do", "[2,{\"1", "[2,[-", "[2,\"done\",{\"seconds\":0.", "\0\0\0", "[2,\"do\0\0\0"]
    {
        let mut farm = Farm::new(&[BOSS, 2], &[0.0; 2]);
        farm.site.write(RESULTS, format!("[1,\"done\"]\n{remains}"));
        assert_eq!(farm.run(), [2]);
        assert_eq!(farm.done(), [1, 2]);
        let count = remains.len();
        let notice = format!("{RESULTS}: removed {count} bytes of an unfinished write from line 2");
        assert!(farm.ledger.contains(&notice), "{:?}", farm.ledger);
    }
}

#[test]
fn a_whole_result_that_is_followed_by_zeros_is_kept() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 2]);
    farm.site.write(RESULTS, "[1,\"done\"]\0\0\0");
    assert_eq!(farm.run(), [2]);
    assert_eq!(farm.done(), [1, 2]);
}

#[test]
fn the_boss_refuses_any_other_broken_result_and_changes_nothing() {
    for (what, text, line) in [
        ("one JSON array", r#"[[1,"done"],[2,"done"]]"#, 1),
        ("a list of Python", "[[1, 'done'], [2, 'done']]", 1),
        ("a comma at the end", "[1,\"done\"]\n[2,\"done\"],", 2),
        ("a result before half a one in the same line", "[1,\"done\"] [2,\"do", 1),
        ("a result after zeros", "[1,\"done\"]\n\0\0\0[2,\"done\"]", 2),
        ("a mistake between results", "[1,\"done\"]\noops\n[2,\"done\"]\n", 2),
        ("a mistake before half a line", "oops\n[2,\"do", 1),
        ("half a line with a newline", "[1,\"done\"]\n\n[2,\n", 3),
    ] {
        println!("{what}");
        let mut farm = Farm::new(&[BOSS, 2], &[0.0; 3]);
        farm.site.write(RESULTS, text);
        farm.start(&[2, BOSS]);
        let code = farm.await_exit(BOSS);
        assert_eq!(farm.site.read(RESULTS), text);
        assert_eq!(code, Some(1));
        farm.assert_last_line(&format!("{RESULTS}: correct line {line},"));
    }
}

#[test]
fn new_results_get_the_permissions_of_the_tasks_and_stay_writable() {
    for (of_tasks, of_results) in [(0o600, 0o600), (0o640, 0o640), (0o644, 0o644), (0o400, 0o600)] {
        let mut farm = Farm::new(&[BOSS, 2], &[0.0]);
        fs::set_permissions(farm.site.path(TASKS), Permissions::from_mode(of_tasks)).unwrap();
        farm.start(&[2]);
        farm.start_boss_after("umask 022");
        farm.finish(1);
        let mode = fs::metadata(farm.site.path(RESULTS)).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode, of_results, "the tasks have {of_tasks:o}, and the results {mode:o}");
    }
}

/// A limit on the size of files stands in for a full disk.
#[test]
#[cfg(target_os = "linux")]
fn after_a_failed_write_the_boss_leaves_the_results_to_the_next_run() {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 2]);
    let (mailbox, worker) = farm.play(2);
    farm.start_boss_after("trap '' XFSZ; ulimit -f 1");
    let first = next_question(&mailbox);
    let second = next_question(&mailbox);
    worker.asker().answer_json(&first, &"long".repeat(1_000)).unwrap();
    farm.processes[&BOSS].stderr.until("File too large");

    // Free some space, so that the second result would fit behind the half line.
    let half_line = &farm.site.read(RESULTS)[..10];
    farm.site.write(RESULTS, half_line);
    worker.asker().answer_json(&second, "short").unwrap();
    farm.await_failure("File too large");
    assert_eq!(farm.site.read(RESULTS), half_line);
    drop(worker);

    assert_eq!(farm.run(), [1, 2]);
    assert_eq!(farm.done(), [1, 2]);
}

/// Starts a boss with two tasks, of which the first has a result. Calls `edit` while the second one
/// runs, and then lets it succeed.
fn edit_during_a_run(edit: impl FnOnce(&Site)) -> Farm {
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 2]);
    farm.site.write(RESULTS, "[1,\"done\"]\n");
    let (mailbox, worker) = farm.play(2);
    farm.start(&[BOSS]);
    let question = next_question(&mailbox);
    edit(&farm.site);
    worker.asker().answer_json(&question, "done").unwrap();
    farm.await_line(BOSS, "task 2 is done");
    farm
}

#[test]
fn a_result_reaches_a_file_that_was_replaced_during_the_run() {
    for text in ["[1,\"edited\"]\n", "[1,\"no newline\"]"] {
        let mut farm = edit_during_a_run(|site| {
            fs::rename(site.write("copy", text), site.path(RESULTS)).unwrap();
        });
        farm.finish(2);
    }
}

/// Like vim, this editor writes under the file's final name, so the boss sees half a line.
#[test]
fn a_save_in_progress_is_not_taken_for_an_unfinished_line() {
    let saved = format!("[1,\"{}\"]\n", "edited".repeat(100));
    let (first_half, second_half) = saved.split_at(saved.len() / 2);
    let mut farm = Farm::new(&[BOSS, 2], &[0.0; 3]);
    farm.site.write(RESULTS, "[1,\"done\"]\n");
    let (mailbox, worker) = farm.play(2);
    farm.start(&[BOSS]);
    let during_the_save = next_question(&mailbox);
    let after_the_save = next_question(&mailbox);

    let mut editor = File::create(farm.site.path(RESULTS)).unwrap();
    editor.write_all(first_half.as_bytes()).unwrap();
    worker.asker().answer_json(&during_the_save, "overwritten").unwrap();
    farm.await_line(BOSS, "is done");
    editor.write_all(second_half.as_bytes()).unwrap();
    assert_eq!(farm.site.read(RESULTS), saved);

    worker.asker().answer_json(&after_the_save, "done").unwrap();
    farm.await_failure("1 task has no result yet");
    assert!(farm.site.read(RESULTS).starts_with(&saved));
}

#[test]
fn a_result_reaches_a_new_file_if_the_old_one_was_deleted_during_the_run() {
    let mut farm = edit_during_a_run(|site| fs::remove_file(site.path(RESULTS)).unwrap());
    farm.await_failure("1 task has no result yet");
    assert_eq!(farm.done(), [2]);
}

#[test]
fn the_boss_reads_its_files_as_editors_leave_them() {
    let edits: [fn(&str) -> String; 4] = [
        |text| format!("\u{feff}{text}"),
        |text| text.replace('\n', "\r\n"),
        |text| text.replace('\n', "\n\n"),
        |text| text.trim_end().to_owned(),
    ];
    let results = "[1,\"done\"]\n[2,\"done\"]\n";
    for edit in edits {
        let mut farm = Farm::new(&[BOSS, 2], &[0.0; 4]);
        farm.site.write(TASKS, edit(&farm.site.read(TASKS)));
        farm.site.write(RESULTS, edit(results));
        farm.start(&[2, BOSS]);
        farm.finish(4);
        assert_eq!(farm.begun(), [3, 4]);
    }
}

#[test]
fn the_boss_names_the_mistake_in_a_file_and_leaves_the_file_alone() {
    let same_id = r#"[{"id": 7, "seconds": 1}, {"id": 7, "seconds": 2}]"#;
    let no_worker = harness::configuration(&[(BOSS, "127.0.0.1:4001".to_owned())]);
    for (file, text, mistake) in [
        (TASKS, same_id, "tasks.json: two tasks have the id 7"),
        ("config.json", &no_worker, "config.json lists no worker"),
    ] {
        let mut farm = Farm::new(&ALL, &[SHORT; 3]);
        farm.site.write(file, text);
        farm.start(&[BOSS]);
        farm.await_failure(mistake);
        assert_eq!(farm.site.read(file), text);
    }
}
