//! Runs the example `farm` through its mishaps. The lines that its processes print are the ledger.

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use harness::{BOUND, Process, Signal, Site, example, wait_until};
use raft_cluster::{Envelope, Mailbox, Pid, Server};
use serde_json::{Value, json};

const BOSS: u32 = 1;
const WORKERS: [u32; 4] = [2, 3, 4, 5];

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
    /// Queues a task for each of these durations, with ids from 0 on, and starts these servers.
    fn start(tasks: &[f64], pids: &[u32]) -> Self {
        let site = Site::of(&[1, 2, 3, 4, 5]);
        let entry =
            |(id, seconds)| json!({"task": {"id": id, "seconds": seconds}, "failed_at": []});
        let waiting: Vec<_> = tasks.iter().enumerate().map(entry).collect();
        site.write("queue.json", json!({"waiting": waiting, "failed": []}).to_string());
        let mut farm = Self { processes: BTreeMap::new(), ledger: Vec::new(), site };
        farm.start_servers(pids);
        farm
    }

    fn start_servers(&mut self, pids: &[u32]) {
        for &pid in pids {
            let process = Process::spawn(self.site.command(example("farm")).arg(pid.to_string()));
            self.processes.insert(pid, process);
            // A worker that listens also handles signals. The boss may be gone again at once.
            if pid != BOSS {
                wait_until(|| UnixStream::connect(self.site.socket(pid)).is_ok());
            }
        }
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
        finished.code
    }

    /// Stops these servers at once. Each must succeed.
    fn stop(&mut self, pids: &[u32]) {
        for pid in pids {
            self.processes[pid].signal(Signal::TERM);
        }
        for &pid in pids {
            assert_eq!(self.await_exit(pid), Some(0));
        }
    }

    /// Waits until the boss has run out of tasks, and stops the workers.
    fn finish(&mut self) {
        assert_eq!(self.await_exit(BOSS), Some(0));
        let workers: Vec<_> = self.processes.keys().copied().collect();
        self.stop(&workers);
        assert!(self.saved("waiting").is_empty());
    }

    /// Returns the ids in a list of the saved queue.
    fn saved(&self, list: &str) -> Vec<u32> {
        let queue: Value = self.site.read("queue.json").parse().unwrap();
        let id = |entry: &Value| entry["task"]["id"].as_u64().unwrap() as u32;
        queue[list].as_array().unwrap().iter().map(id).collect()
    }

    /// Returns the task and the worker of each line such as "task 7 begins at worker 2", in order.
    fn entries(&self, verb: &str) -> Vec<(u32, u32)> {
        let parse = |line: &String| {
            let (task, rest) =
                line.strip_prefix("task ")?.split_once(&format!(" {verb} at worker "))?;
            Some((task.parse().unwrap(), rest.split(':').next()?.parse().unwrap()))
        };
        let mut entries: Vec<_> = self.ledger.iter().filter_map(parse).collect();
        entries.sort_unstable();
        entries
    }

    fn tasks(&self, verb: &str) -> Vec<u32> {
        self.entries(verb).into_iter().map(|(task, _)| task).collect()
    }

    #[track_caller]
    fn assert_each_ran_once(&self, ids: impl IntoIterator<Item = u32>) {
        let ids = Vec::from_iter(ids);
        assert_eq!(self.tasks("begins"), ids);
        assert_eq!(self.tasks("is done"), ids);
        assert_eq!(self.entries("fails"), []);
    }
}

#[test]
fn one_command_runs_the_farm_and_continues_after_ctrl_c() {
    let mut farm = Farm { processes: BTreeMap::new(), ledger: Vec::new(), site: Site::empty() };
    let start = |farm: &mut Farm| {
        farm.processes.insert(BOSS, Process::spawn(&mut farm.site.command(example("farm"))));
    };
    start(&mut farm);
    farm.await_line(BOSS, "(59 left)");
    farm.processes[&BOSS].signal(Signal::INT);
    assert_eq!(farm.await_exit(BOSS), Some(0));
    assert!(!farm.saved("waiting").is_empty());

    start(&mut farm);
    farm.finish();
    farm.assert_each_ran_once(1..=60);
}

#[test]
fn restarts_of_each_server_and_of_all_lose_and_repeat_no_task() {
    const ALL: [u32; 5] = [1, 2, 3, 4, 5];
    // More than the restarts can use up, however long they take.
    let mut farm = Farm::start(&[SHORT; 10_000], &ALL);
    for pids in [&[2][..], &[3], &[BOSS], &WORKERS, &ALL, &ALL] {
        for &pid in pids {
            farm.ledger.extend(farm.processes[&pid].stdout.unread());
            farm.await_line(pid, "task ");
        }
        farm.stop(pids);
        farm.start_servers(pids);
    }
    for pid in ALL {
        farm.await_line(pid, "task ");
    }
    farm.stop(&ALL);

    let mut is_waiting = [false; 10_000];
    for id in farm.saved("waiting") {
        assert!(!std::mem::replace(&mut is_waiting[id as usize], true), "{id} waits twice");
    }
    farm.assert_each_ran_once((0..10_000).filter(|id| !is_waiting[*id as usize]));
}

#[test]
fn a_slow_worker_holds_only_the_tasks_of_its_slots() {
    let mut farm = Farm::start(&[0.0; 20], &[]);
    let (mailbox, slow) = farm.play(2);
    farm.start_servers(&[BOSS]);
    let held = [(); 2].map(|()| mailbox.inbox.recv_timeout(BOUND).unwrap());
    farm.start_servers(&[3, 4, 5]);

    farm.await_line(BOSS, "(2 left)");
    assert!(mailbox.inbox.is_empty());
    for question in held {
        slow.asker().answer_json(&question, "at last").unwrap();
    }
    farm.finish();
    assert_eq!(farm.tasks("is done"), Vec::from_iter(0..20));
    assert_eq!(farm.tasks("begins").len(), 18);
}

#[test]
fn a_worker_that_fails_everything_gets_growing_pauses_and_costs_no_task() {
    let mut farm = Farm::start(&[SHORT; 40], &[]);
    let (mailbox, broken) = farm.play(2);
    let asker = broken.asker();
    let began = Instant::now();
    farm.start_servers(&[BOSS]);
    for _ in 0..10 {
        asker.refuse(&mailbox.inbox.recv_timeout(BOUND).unwrap(), "disk full").unwrap();
    }
    // One of its two slots has paused four times. A busy machine can only make that longer.
    assert!(began.elapsed().as_millis() >= 100 + 200 + 400 + 800);

    farm.start_servers(&[3, 4, 5]);
    wait_until(|| {
        for question in mailbox.inbox.try_iter() {
            asker.refuse(&question, "disk full").unwrap();
        }
        farm.processes.get_mut(&BOSS).unwrap().exit_status().is_some()
    });
    farm.finish();
    assert_eq!(farm.tasks("is done"), Vec::from_iter(0..40));
    assert!(farm.saved("failed").is_empty());
}

#[test]
fn a_bad_task_is_given_up_after_three_workers_although_the_fourth_is_dead() {
    let mut farm = Farm::start(&[SHORT, INVALID, SHORT], &[BOSS, 2, 3, 4]);
    farm.finish();
    assert_eq!(farm.entries("fails"), [(1, 2), (1, 3), (1, 4)]);
    assert_eq!(farm.tasks("is done"), [0, 2]);
    assert_eq!(farm.saved("failed"), [1]);
}

#[test]
fn a_crash_of_a_worker_repeats_only_its_tasks() {
    let mut farm = Farm::start(&[1.0; 12], &[BOSS, 2, 3, 4, 5]);
    farm.await_line(2, "begins");
    farm.processes[&2].signal(Signal::KILL);
    assert_eq!(farm.await_exit(2), None);
    farm.start_servers(&[2]);
    farm.finish();

    assert_eq!(farm.tasks("is done"), Vec::from_iter(0..12));
    let failures = farm.entries("fails");
    assert!(matches!(failures[..], [(_, 2)] | [(_, 2), (_, 2)]), "{failures:?}");
    let mut other_attempts = farm.entries("begins");
    other_attempts.retain(|attempt| !failures.contains(attempt));
    assert_eq!(other_attempts, farm.entries("is done"));
}

#[test]
fn tasks_that_hang_give_up_their_slots_and_hold_up_no_stop() {
    let mut farm = Farm::start(&[ENDLESS; 20], &[BOSS, 2]);
    // The worker has two slots.
    for _ in 0..3 {
        farm.await_line(2, "begins");
    }
    farm.stop(&[BOSS, 2]);

    assert_eq!(farm.tasks("fails"), farm.tasks("begins"));
    assert!(farm.ledger.iter().any(|line| line.ends_with("the task hangs")));
    assert_eq!(farm.saved("waiting").len(), 20);
}

#[test]
fn boss_and_worker_survive_a_stray_message() {
    let mut farm = Farm::start(&[SHORT; 10_000], &[BOSS, 2]);
    let (mailbox, stranger) = farm.play(5);
    for pid in [BOSS, 2] {
        mailbox.outbox.send(Envelope::to(Pid::new(pid), "hello")).unwrap();
        stranger.flush(Pid::new(pid), BOUND).unwrap();
    }
    stranger.shutdown().unwrap();
    // A service handles its inbox before it exits, so a failure would show in its exit code.
    farm.stop(&[BOSS, 2]);
}

#[test]
fn a_task_that_is_too_large_to_send_is_given_up() {
    let mut farm = Farm::start(&[SHORT], &[]);
    let config = farm.site.config();
    let start = |pid| Server::builder(&config, Pid::new(pid)).max_message(8).start().unwrap();
    let workers = [2, 3, 4].map(start);
    farm.start_servers(&[BOSS]);
    farm.finish();

    assert_eq!(farm.entries("fails"), [(0, 2), (0, 3), (0, 4)]);
    assert_eq!(farm.saved("failed"), [0]);
    assert!(workers.iter().all(|(mailbox, _)| mailbox.inbox.is_empty()));
}

#[test]
fn the_boss_refuses_a_configuration_that_lacks_a_worker() {
    let site = Site::of(&[1, 2, 3, 5]);
    let finished = Process::spawn(site.command(example("farm")).arg("1")).finish();
    assert_eq!(finished.code, Some(1));
    assert!(finished.text().contains("config.json does not list worker 4"), "{}", finished.text());
}
