//! A work queue whose boss and workers can restart or crash: `cargo run --example farm`.
//!
//! A worker has a few *slots*, and runs one task in each. The boss has a thread for each slot, which
//! takes a task from the queue, and waits for its result. Faster workers therefore get more tasks.
//!
//! The boss never changes `tasks.json`, and only appends to `results.jsonl`. Each run does the tasks
//! that have no result yet, and exits with 0 only if all have one. So no task is ever lost, but one
//! can run twice, even at the same time, and must be safe to repeat.
//!
//! A result is a line `[id, output, task]`. Only the last line with an id counts, and only if its
//! task equals the one in `tasks.json`, so a task that you edit runs again. The boss does not
//! notice changes to [`perform`] or to the files that a task reads: delete the results to start
//! over.
//!
//! To run each server as a process of its own, list them in `config.json`, and pass a pid. The boss
//! is 1, and all others are workers, which run until you stop them.
//!
//! | mishap | consequence |
//! |---|---|
//! | a server stops gracefully | It waits for its running tasks, however long they take, unless you set [`Service::stop_timeout`] |
//! | a worker crashes or is cut off | Its tasks go to the end of the queue. Each gets [`MAX_ATTEMPTS`] in one run |
//! | the boss crashes | The next run does the tasks that have no result |
//! | the power fails, or you edit the results during a run | The boss does not call `fsync`, and an editor overwrites what it has not read. The next run repeats the tasks whose results are missing |
//! | a task fails or panics | The boss prints the error, and leaves the task to the next run |
//! | a worker fails every task | There is no backoff, so it takes most tasks of a run. Stop or repair it |
//! | a task hangs | There is no time limit, so it keeps its slot and holds up a graceful stop. Kill its worker, which the boss names |

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use std::{env, panic, thread};

use raft_cluster::{AskError, Asker, BoxError, Config, NoAnswer, Pid, Service, Stop};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

const BOSS: Pid = Pid::new(1);
const SLOTS_PER_WORKER: usize = 2;
/// Retries need a limit, because the task itself may be what kills its workers.
const MAX_ATTEMPTS: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

const TASKS: &str = "tasks.json";
const RESULTS: &str = "results.jsonl";
const LOCK: &str = "boss.lock";

type Result<T> = std::result::Result<T, BoxError>;

#[derive(PartialEq, Serialize, Deserialize)]
struct Task {
    id: u32,
    seconds: f64,
}

type Output = String;

/// Replace this function, [`Task`], [`Output`] and the made-up tasks in [`run_all`]. If you start a
/// child process, set `process_group(0)`, or Ctrl-C kills it too. It can outlive its worker.
fn perform(task: &Task) -> Result<Output> {
    thread::sleep(Duration::try_from_secs_f64(task.seconds)?);
    Ok(format!("slept for {} s", task.seconds))
}

fn main() -> Result<()> {
    let stop = Stop::on_signals()?;
    let Some(pid) = env::args().nth(1) else { return run_all(&stop) };
    let config = Config::load("config.json")?;
    match pid.parse().map_err(|_| format!("{pid} is not a pid"))? {
        BOSS => run_boss(&config, &stop),
        worker => run_worker(&config, worker, &stop),
    }
}

/// Runs the whole farm in this process. Services that share a `Stop` end together.
fn run_all(stop: &Stop) -> Result<()> {
    if !fs::exists(TASKS)? {
        let made_up = (1..=60).map(|id| Task { id, seconds: f64::from(id % 4 + 1) / 4.0 });
        let text = serde_json::to_string_pretty(&Vec::from_iter(made_up))?;
        fs::write(TASKS, text).map_err(|error| format!("{TASKS}: {error}"))?;
    }
    let config = &Config::local(5);
    thread::scope(|scope| {
        let start = |pid| scope.spawn(move || run_worker(config, Pid::new(pid), stop));
        let workers = [2, 3, 4, 5].map(start);
        let result = run_boss(config, stop);
        stop.request(); // the boss may have failed before its service began
        for worker in workers {
            worker.join().expect("a worker does not panic")?;
        }
        result
    })
}

fn run_worker(config: &Config, pid: Pid, stop: &Stop) -> Result<()> {
    Ok(Service::new(config, pid, stop.clone()).run(|service| {
        service.serve_json_parallel(SLOTS_PER_WORKER, |task: Task| {
            println!("task {} begins at worker {pid}", task.id);
            // An error goes to the boss, whereas a panic would stop the worker.
            panic::catch_unwind(|| perform(&task)).map_err(|_| "the task has panicked")?
        });
        Ok(())
    })?)
}

/// Hands out tasks until none is left, or until the stop.
fn run_boss(config: &Config, stop: &Stop) -> Result<()> {
    if config.pids() == [BOSS] {
        return Err("config.json lists no worker".into());
    }
    // The previous boss may still be stopping, and adding results.
    let _only_boss = exclude_other_bosses().map_err(|error| format!("{LOCK}: {error}"))?;
    let queue = Mutex::new(Queue::load()?);
    Service::new(config, BOSS, stop.clone()).run(|service| {
        let queue = &queue;
        for &worker in config.pids().iter().filter(|pid| **pid != BOSS) {
            for slot in 0..SLOTS_PER_WORKER {
                service.spawn(move || feed(service.asker, worker, slot, queue, stop));
            }
        }
        service.every(REPORT_INTERVAL, move || {
            let running = lock(queue).running.clone();
            for (id, worker) in running {
                println!("task {id} is running at worker {worker}");
            }
            Ok(())
        });
        service.serve(|_| Ok(())); // waits for the stop
        Ok(())
    })?;
    // Only the files decide whether all is done, because they may have been edited meanwhile.
    match Queue::load()?.len() {
        0 => Ok(()),
        1 => Err("1 task has no result yet, so run the boss again".into()),
        count => Err(format!("{count} tasks have no result yet, so run the boss again").into()),
    }
}

/// Locks a file of its own. A lock on the results would not survive an editor that replaces them,
/// and on SMB it would keep everyone else from reading them.
fn exclude_other_bosses() -> Result<File> {
    let file = File::options().append(true).create(true).open(LOCK)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err("another boss is running".into()),
        Err(TryLockError::Error(error)) => Err(error.into()),
    }
}

/// Keeps one slot of a worker busy. It never prints while it has the lock, because `println!` panics
/// if the output is closed, and the other threads must still store their results.
fn feed(asker: &Asker, worker: Pid, slot: usize, queue: &Mutex<Queue>, stop: &Stop) -> Result<()> {
    // A task must not wait for a worker that is away, because another one could run it.
    let asker = asker.fail_fast();
    while !stop.is_requested() {
        let Some((task, attempt)) = lock(queue).take(worker, slot) else {
            if lock(queue).len() == 0 {
                stop.request();
            }
            thread::sleep(POLL_INTERVAL);
            continue;
        };
        let id = task.id;
        // The call needs no timeout, because it fails if the worker goes down.
        match asker.ask_json(worker, &task, Duration::MAX) {
            Ok(output) => {
                let stored = lock(queue).complete(&task, &output);
                stored.map_err(|error| format!("{RESULTS}: {error}"))?;
                println!("task {id} is done at worker {worker}");
            }
            // The worker is away or stopping, so this does not count as an attempt.
            Err(AskError::NoAnswer(NoAnswer::PeerGone { may_have_run: false, .. })) => {
                lock(queue).put_back(task, attempt);
                thread::sleep(POLL_INTERVAL);
            }
            Err(AskError::NoAnswer(NoAnswer::PeerGone { .. })) if attempt < MAX_ATTEMPTS => {
                lock(queue).put_back(task, attempt + 1);
                println!("task {id} will run again, because worker {worker} is gone");
            }
            Err(error) => {
                lock(queue).running.remove(&id);
                println!("task {id} fails at worker {worker}: {error}");
            }
        }
    }
    Ok(())
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().expect("no thread panics while it has the queue")
}

/// The tasks that this run has yet to finish.
struct Queue {
    /// Each task comes with the number of its next attempt. Retries are at the end.
    waiting: VecDeque<(Task, u32)>,
    running: BTreeMap<u32, Pid>,
}

impl Queue {
    fn load() -> Result<Self> {
        let results = read_results().map_err(|error| format!("{RESULTS}: {error}"))?;
        let tasks = read_tasks().map_err(|error| format!("{TASKS}: {error}"))?;
        let is_done = |task: &Task| results.get(&task.id).is_some_and(|line| line.belongs_to(task));
        let missing = tasks.into_iter().filter(|task| !is_done(task));
        let waiting = missing.map(|task| (task, 1)).collect();
        Ok(Self { waiting, running: BTreeMap::new() })
    }

    fn len(&self) -> usize {
        self.waiting.len() + self.running.len()
    }

    /// Only a worker's first slot takes retries. Otherwise, a task that kills its workers would use
    /// up the attempts of the task beside it.
    fn take(&mut self, worker: Pid, slot: usize) -> Option<(Task, u32)> {
        let (task, attempt) =
            self.waiting.pop_front_if(|(_, attempt)| *attempt == 1 || slot == 0)?;
        self.running.insert(task.id, worker);
        Some((task, attempt))
    }

    fn put_back(&mut self, task: Task, attempt: u32) {
        self.running.remove(&task.id);
        match attempt {
            1 => self.waiting.push_front((task, attempt)),
            _ => self.waiting.push_back((task, attempt)),
        }
    }

    /// Opens the file anew for each result, because an editor may have replaced it.
    fn complete(&mut self, task: &Task, output: &Output) -> Result<()> {
        self.running.remove(&task.id);
        let line = serde_json::to_string(&(task.id, output, task))? + "\n";
        Ok(open_results()?.write_all(line.as_bytes())?)
    }
}

fn read_tasks() -> Result<Vec<Task>> {
    let text = fs::read_to_string(TASKS)?;
    let tasks: Vec<Task> = serde_json::from_str(text.trim_prefix('\u{feff}'))?;
    let mut ids = HashSet::new();
    for task in &tasks {
        if !ids.insert(task.id) {
            return Err(format!("two tasks have the id {}", task.id).into());
        }
    }
    Ok(tasks)
}

/// A line of the results. It can be older than your types [`Task`] and [`Output`], so it must parse
/// without them.
#[derive(Deserialize)]
struct Line {
    id: u32,
    _output: IgnoredAny,
    #[serde(default)]
    task: Option<Box<RawValue>>,
}

impl Line {
    fn belongs_to(&self, task: &Task) -> bool {
        match &self.task {
            // Equal tasks can differ as text, for example in the order of a `HashMap`.
            Some(json) => serde_json::from_str(json.get()).is_ok_and(|old: Task| old == *task),
            // Earlier versions of this example wrote `[id, output]`, which counts by its id.
            None => true,
        }
    }
}

fn read_results() -> Result<HashMap<u32, Line>> {
    open_results()?; // repairs the file, and fails before any task runs if it is read-only
    parse_results(&fs::read(RESULTS)?)
}

/// Returns the last line with each id.
fn parse_results(bytes: &[u8]) -> Result<HashMap<u32, Line>> {
    let text = bytes.trim_prefix("\u{feff}".as_bytes());
    let mut results = HashMap::new();
    for line in serde_json::Deserializer::from_slice(text).into_iter() {
        let line: Line = line?;
        results.insert(line.id, line);
    }
    Ok(results)
}

/// Opens the results for appending, and makes sure that the next result begins a line.
fn open_results() -> Result<File> {
    let mut file = File::options().read(true).append(true).create(true).open(RESULTS)?;
    let mut last_byte = [0];
    let count = file.read_at(&mut last_byte, file.metadata()?.len().saturating_sub(1))?;
    if count == 0 || last_byte == *b"\n" {
        return Ok(file);
    }
    let bytes = fs::read(RESULTS)?;
    if parse_results(&bytes).is_ok() {
        // An editor has saved a whole line without its newline.
        file.write_all(b"\n")?;
    } else {
        // A crash or a full disk has left half a line, or a power cut has left zeros.
        let length = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
        parse_results(&bytes[..length])?; // a mistake in an earlier line is for the user to correct
        file.set_len(length as u64)?;
    }
    Ok(file)
}
