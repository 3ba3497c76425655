//! A work queue whose boss and workers can restart: `cargo run --example farm`.
//!
//! ```text
//!                   ┌─ thread ─┬─► worker 2
//!                   ├─ thread ─┘
//! queue.json ─ boss ┤
//!                   ├─ thread ─┬─► worker 3, and so on
//!                   └─ thread ─┘
//! ```
//!
//! A worker has a few *slots*, and runs one task in each. The boss has a thread for each slot, which
//! takes a task from the queue, and waits for its result. Faster workers therefore get more tasks.
//!
//! Press Ctrl-C and start the farm again: it continues where it has stopped. To run each server as
//! a process of its own, list servers 1 to 5 in `config.json`, and pass a pid. The boss is 1.
//! It exits when no task is left, whereas the workers run until you stop them.
//!
//! | mishap | consequence |
//! |---|---|
//! | any server stops gracefully, or all do | No task is lost or repeated |
//! | a task fails, hangs or is too large to send | It is retried at another worker, and given up after [`MAX_ATTEMPTS`]. It waits if too few workers are up for that |
//! | a worker fails every task | It gets fewer and fewer |
//! | a worker crashes | Its tasks are retried, although they may have run. So they must be safe to repeat |
//! | a server is suspended for seconds | Its open calls fail, so their tasks are retried as after a crash of a worker |
//! | the boss crashes | It repeats all tasks since its last start, because it saves only as it stops |

use std::collections::VecDeque;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use raft_cluster::{AskError, Asker, BoxError, Config, NoAnswer, Pid, ReturnReason, Service, Stop};
use serde::{Deserialize, Serialize};

const BOSS: Pid = Pid::new(1);
const WORKERS: [Pid; 4] = [Pid::new(2), Pid::new(3), Pid::new(4), Pid::new(5)];
const SLOTS_PER_WORKER: usize = 2;

/// A task that takes longer than this counts as hung.
const MAX_TASK_TIME: Duration = Duration::from_secs(4);
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

// The boss must not give up a task that may still succeed, and a stop of the boss or of a worker
// must have time for a task that has just begun. Otherwise, tasks would run twice.
const _: () = assert!(MAX_TASK_TIME.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(CALL_TIMEOUT.as_millis() < STOP_TIMEOUT.as_millis());

/// Each attempt needs another worker. With one to spare, a dead worker keeps no task waiting.
const MAX_ATTEMPTS: usize = 3;
const _: () = assert!(MAX_ATTEMPTS < WORKERS.len());

const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(5);

const QUEUE_FILE: &str = "queue.json";

#[derive(Serialize, Deserialize)]
struct Task {
    id: u32,
    seconds: f64,
}

type Output = String;

/// Replace this function, [`Task`] and [`Output`] with your own.
fn perform(task: &Task) -> Result<Output, BoxError> {
    thread::sleep(Duration::try_from_secs_f64(task.seconds)?);
    Ok(format!("slept for {} s", task.seconds))
}

fn main() -> Result<(), BoxError> {
    let stop = Stop::on_signals()?;
    let Some(pid) = env::args().nth(1) else { return run_all(&stop) };
    let config = Config::load("config.json")?;
    match pid.parse()? {
        BOSS => run_boss(&config, &stop),
        worker => run_worker(&config, worker, &stop),
    }
}

/// Runs the whole farm in this process. Services that share a `Stop` end together.
fn run_all(stop: &Stop) -> Result<(), BoxError> {
    let config = &Config::local(5);
    thread::scope(|scope| {
        let workers = WORKERS.map(|pid| scope.spawn(move || run_worker(config, pid, stop)));
        let result = run_boss(config, stop);
        // The boss may have failed before its service began.
        stop.request();
        for worker in workers {
            worker.join().expect("a worker does not panic")?;
        }
        result
    })
}

fn run_worker(config: &Config, pid: Pid, stop: &Stop) -> Result<(), BoxError> {
    Service::new(config, pid, stop.clone()).stop_timeout(STOP_TIMEOUT).run(|service| {
        service.serve_parallel(SLOTS_PER_WORKER, |envelope| {
            if !envelope.is_question() {
                return Ok(()); // an error for a one-way message would stop the worker
            }
            let task: Task = envelope.parse_json()?;
            println!("task {} begins at worker {pid}", task.id);
            let output = perform_in_time(task)?; // an error goes to the boss
            Ok(service.asker.answer_json(&envelope, &output)?)
        });
        Ok(())
    })?;
    Ok(())
}

/// Performs a task on a thread of its own, so that one that hangs does not keep its slot. Nothing can
/// end that thread, so use a child process for work that you must be able to kill.
fn perform_in_time(task: Task) -> Result<Output, BoxError> {
    let (sender, result) = mpsc::channel();
    thread::Builder::new().spawn(move || sender.send(perform(&task)))?;
    match result.recv_timeout(MAX_TASK_TIME) {
        Ok(result) => result,
        Err(RecvTimeoutError::Timeout) => Err("the task hangs".into()),
        Err(RecvTimeoutError::Disconnected) => Err("the task has panicked".into()),
    }
}

/// Hands out tasks until none is left, or until the stop.
fn run_boss(config: &Config, stop: &Stop) -> Result<(), BoxError> {
    if let Some(worker) = WORKERS.iter().find(|worker| !config.pids().contains(worker)) {
        return Err(format!("config.json does not list worker {worker}").into());
    }
    let queue = &Mutex::new(Queue::load()?);
    let result =
        Service::new(config, BOSS, stop.clone()).stop_timeout(STOP_TIMEOUT).run(|service| {
            for worker in WORKERS {
                for _ in 0..SLOTS_PER_WORKER {
                    service.spawn(move || {
                        feed_slot(service.asker, worker, queue, stop);
                        Ok(())
                    });
                }
            }
            service.serve(|_| Ok(())); // waits for the stop
            Ok(())
        });
    // The threads change the queue until `run` returns. Save it even if the service has failed.
    let queue = lock(queue);
    queue.save()?;
    println!(
        "{QUEUE_FILE} has {} waiting and {} failed tasks",
        queue.waiting.len(),
        queue.failed.len()
    );
    Ok(result?)
}

/// Keeps one slot of a worker busy.
fn feed_slot(asker: &Asker, worker: Pid, queue: &Mutex<Queue>, stop: &Stop) {
    // A task must not wait for a worker that is away, because another one could run it.
    let asker = asker.fail_fast();
    let mut backoff = MIN_PAUSE;
    while !stop.is_requested() {
        let Some(entry) = lock(queue).take_for(worker) else {
            if lock(queue).unfinished() == 0 {
                stop.request();
            }
            thread::sleep(MIN_PAUSE);
            continue;
        };
        let id = entry.task.id;
        match asker.ask_json::<Output>(worker, &entry.task, CALL_TIMEOUT) {
            Ok(output) => {
                let left = lock(queue).complete();
                println!("task {id} is done at worker {worker}: {output} ({left} left)");
                backoff = MIN_PAUSE;
            }
            Err(error) if error.may_have_run() || is_too_large(&error) => {
                println!("task {id} fails at worker {worker}: {error}");
                lock(queue).fail(entry, worker);
                // A broken worker fails quickly, and would otherwise take most of the tasks.
                backoff = MAX_PAUSE.min(2 * backoff);
                pause(backoff, stop);
            }
            // The worker is away or stopping, so this does not count as an attempt.
            Err(_) => {
                lock(queue).put_back(entry);
                thread::sleep(MIN_PAUSE);
            }
        }
    }
}

/// Returns whether the task exceeds the limit for a message, so that waiting would not help.
fn is_too_large(error: &AskError) -> bool {
    let AskError::NoAnswer(NoAnswer::Returned { reason, .. }) = error else { return false };
    matches!(reason, ReturnReason::TooLarge { .. })
}

/// Sleeps, but does not hold up the stop.
fn pause(time: Duration, stop: &Stop) {
    let end = Instant::now() + time;
    while Instant::now() < end && !stop.is_requested() {
        thread::sleep(MIN_PAUSE);
    }
}

fn lock(queue: &Mutex<Queue>) -> MutexGuard<'_, Queue> {
    queue.lock().expect("no thread panics while it has the queue")
}

#[derive(Default, Serialize, Deserialize)]
struct Queue {
    waiting: VecDeque<Entry>,
    /// The tasks that were given up.
    failed: Vec<Entry>,
    /// How many tasks the threads have taken.
    #[serde(skip)]
    running: usize,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    task: Task,
    failed_at: Vec<Pid>,
}

impl Queue {
    /// Reads the saved queue. New tasks go through the file too, so one that JSON cannot represent
    /// stops the boss now, and not when it has progress to save.
    fn load() -> Result<Self, BoxError> {
        if fs::exists(QUEUE_FILE)? {
            println!("continuing with {QUEUE_FILE}; delete it to start over");
        } else {
            Self::make_up().save()?;
        }
        Ok(serde_json::from_slice(&fs::read(QUEUE_FILE)?)?)
    }

    fn make_up() -> Self {
        let mut queue = Self::default();
        for id in 1..=60 {
            let task = Task { id, seconds: f64::from(id % 4 + 1) / 4.0 };
            queue.waiting.push_back(Entry { task, failed_at: Vec::new() });
        }
        queue
    }

    /// Replaces the file in one step, so that a crash cannot leave half of it.
    fn save(&self) -> Result<(), BoxError> {
        let new_file = format!("{QUEUE_FILE}.new");
        fs::write(&new_file, serde_json::to_vec(self)?)?;
        fs::File::open(&new_file)?.sync_all()?;
        Ok(fs::rename(new_file, QUEUE_FILE)?)
    }

    fn unfinished(&self) -> usize {
        self.waiting.len() + self.running
    }

    /// Takes the first task that has not failed at this worker.
    fn take_for(&mut self, worker: Pid) -> Option<Entry> {
        let index = self.waiting.iter().position(|entry| !entry.failed_at.contains(&worker))?;
        self.running += 1;
        self.waiting.remove(index)
    }

    /// Counts a task as done, and returns how many are left.
    fn complete(&mut self) -> usize {
        self.running -= 1;
        self.unfinished()
    }

    fn put_back(&mut self, entry: Entry) {
        self.running -= 1;
        self.waiting.push_front(entry);
    }

    fn fail(&mut self, mut entry: Entry, worker: Pid) {
        entry.failed_at.push(worker);
        if entry.failed_at.len() < MAX_ATTEMPTS {
            self.put_back(entry);
        } else {
            self.running -= 1;
            self.failed.push(entry);
        }
    }
}
