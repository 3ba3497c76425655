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
//! The results contain the tasks, so the boss creates their file with the permissions of
//! `tasks.json`. It does not copy that file's group, or change the permissions of existing results.
//!
//! To run each server as a process of its own, list them in `config.json`, and pass a pid. The boss
//! is 1, and all others are workers, which run until you stop them.
//!
//! | mishap | consequence |
//! |---|---|
//! | a server stops gracefully | It waits for its running tasks, however long they take, unless you set [`Service::stop_timeout`] |
//! | a worker crashes or is cut off | Its tasks go to the end of the queue. Each gets [`MAX_ATTEMPTS`] in one run |
//! | the boss crashes | The next run does the tasks that have no result |
//! | the disk is full, or the power fails | The boss stops at a failed write, and does not call `fsync`. At its next start, it removes an unfinished last line, says so, and repeats the tasks whose results are missing |
//! | you save the results during a run | Your editor overwrites the results that it has not read, and can break a line. The next run repeats their tasks. Do not save just as the boss starts, because it would take your half-written file for the remains of a crash |
//! | any other line of the results is broken | The boss names the line, changes nothing, and does not start until you have corrected it |
//! | a task fails or panics | The boss prints the error, and leaves the task to the next run |
//! | a worker fails every task | There is no backoff, so it takes most tasks of a run. Stop or repair it |
//! | a task hangs | There is no time limit, so it keeps its slot and holds up a graceful stop. Kill its worker, which the boss names |

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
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

/// A task must equal itself after a trip through JSON, which a field with `skip_serializing` can
/// prevent. Otherwise its result never counts, and each run repeats it.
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
    remove_unfinished_line().map_err(|error| format!("{RESULTS}: {error}"))?;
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
    write_error: Option<String>,
}

impl Queue {
    fn load() -> Result<Self> {
        let results = read_results().map_err(|error| format!("{RESULTS}: {error}"))?;
        let tasks = read_tasks().map_err(|error| format!("{TASKS}: {error}"))?;
        let is_done = |task: &Task| results.get(&task.id).is_some_and(|line| line.belongs_to(task));
        let missing = tasks.into_iter().filter(|task| !is_done(task));
        let waiting = missing.map(|task| (task, 1)).collect();
        Ok(Self { waiting, running: BTreeMap::new(), write_error: None })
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

    /// Stores a result, unless an earlier write has failed. That write may have left half a line,
    /// which the next run can remove only if it is still the last one.
    fn complete(&mut self, task: &Task, output: &Output) -> Result<()> {
        self.running.remove(&task.id);
        if let Some(error) = &self.write_error {
            return Err(error.as_str().into());
        }
        let line = serde_json::to_string(&(task.id, output, task))?;
        if let Err(error) = append_result(&line) {
            self.write_error = Some(error.to_string());
            return Err(error.into());
        }
        Ok(())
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

/// Opens or creates the results. A read-only file thus fails before any task runs.
fn open_results() -> io::Result<File> {
    // An editor may just be replacing the tasks. In that case, assume that they are private.
    let mode_of_tasks = fs::metadata(TASKS).map_or(0, |tasks| tasks.mode());
    // The owner must be able to append, even if the tasks are read-only.
    let mode = (mode_of_tasks & 0o666) | 0o600;
    File::options().read(true).append(true).create(true).mode(mode).open(RESULTS)
}

/// Opens the file anew for each result, because an editor may have replaced it.
fn append_result(line: &str) -> io::Result<()> {
    let mut file = open_results()?;
    let length = file.metadata()?.len();
    let mut last_byte = [0];
    let count = file.read_at(&mut last_byte, length.saturating_sub(1))?;
    // Some editors save the last line without its newline.
    let separator = if count == 0 || last_byte == *b"\n" { "" } else { "\n" };
    file.write_all(format!("{separator}{line}\n").as_bytes())
}

fn read_results() -> Result<HashMap<u32, Line>> {
    let mut bytes = Vec::new();
    open_results()?.read_to_end(&mut bytes)?;
    parse_results(&bytes)
}

/// Returns the last line with each id.
fn parse_results(bytes: &[u8]) -> Result<HashMap<u32, Line>> {
    let text = bytes.trim_prefix("\u{feff}".as_bytes());
    let mut lines = serde_json::Deserializer::from_slice(text).into_iter();
    let mut results = HashMap::new();
    while let Some(line) = lines.next() {
        let line: Line = line.map_err(|error| {
            // The parser may notice a mistake only in a later line, so name where the result began.
            let number = line_number(text, lines.byte_offset());
            format!("correct line {number}, which is not of the form [id, output, task]: {error}")
        })?;
        results.insert(line.id, line);
    }
    Ok(results)
}

/// Removes the half line that a crash or a full disk can leave at the end of the results, and the
/// zeros that a power cut can leave there.
///
/// Call this only at the start. During a run, half a line can be an editor's save in progress, and
/// truncating the file would destroy the results that the editor writes next.
fn remove_unfinished_line() -> Result<()> {
    let mut file = open_results()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;

    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let start = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |newline| newline + 1);
    let length = if is_unfinished(&bytes[start..end]) { start } else { end };
    if length == bytes.len() {
        return Ok(());
    }
    // A file with any other mistake must stay as it is, so that the user can correct it.
    parse_results(&bytes[..length])?;
    file.set_len(length as u64)?;

    let count = bytes.len() - length;
    let number = line_number(&bytes, length);
    eprintln!("{RESULTS}: removed {count} bytes of an unfinished write from line {number}");
    Ok(())
}

/// Returns whether a line is the beginning of a single result, and lacks nothing but its end.
fn is_unfinished(line: &[u8]) -> bool {
    let ends_early = |json: &[u8]| {
        let parsed = serde_json::from_slice::<Line>(json);
        parsed.is_err_and(|error| error.is_eof())
    };
    // The parser calls a number invalid if it was cut after its `-`, `.` or `e`.
    let with_digit = [line, b"0"].concat();
    line.starts_with(b"[") && (ends_early(line) || ends_early(&with_digit))
}

fn line_number(text: &[u8], offset: usize) -> usize {
    1 + text[..offset].iter().filter(|byte| **byte == b'\n').count()
}
