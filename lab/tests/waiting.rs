//! Measures what waiting costs in `raft-replica`: threads in `wait_for`, deadlines, and futures.
//!
//! Three servers run in this process. The waiters and the writer use the leader.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, thread};

use crossbeam_channel::bounded;
use imbl::OrdSet;
use lab::{BOUND, Cluster, Transport};
use raft_replica::{Entry, Pid, Replica, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::Barrier;
use tokio::task::JoinSet;

const WAITERS: usize = 1_000;
const DEADLINES: u32 = 100_000;
const TASKS: usize = 10_000;

/// The conditions take turns, so that a noisy machine affects all alike.
const ROUNDS: usize = 7;
const TURN: Duration = Duration::from_secs(1);

/// How many commands the writer submits before it waits for them.
const BATCHES: [usize; 2] = [1, 256];

/// The writes must keep at least this part of their rate.
const MIN_RATIO: f64 = 0.25;

const DISTANT: Command = Command::Schedule { after: Duration::from_secs(3_600) };
const DUE: Command = Command::Schedule { after: Duration::ZERO };

#[derive(Clone, Default, Serialize, Deserialize)]
struct Timers {
    writes: u64,
    releases: u64,
    deadlines: OrdSet<SystemTime>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Write,
    Release,
    /// Adds deadlines that are spread over the time of one measurement.
    Schedule {
        after: Duration,
    },
    Cancel,
}

impl StateMachine for Timers {
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, command: Command, entry: &Entry) -> u64 {
        match command {
            Command::Write => self.writes += 1,
            Command::Release => self.releases += 1,
            Command::Schedule { after } => {
                let interval = TURN * BATCHES.len() as u32 / DEADLINES;
                self.deadlines.extend((1..=DEADLINES).map(|n| entry.time + after + interval * n));
            }
            Command::Cancel => self.deadlines.clear(),
        }
        self.writes
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.deadlines.get_min().copied()
    }

    fn on_deadline(&mut self, entry: &Entry) {
        while self.deadline().is_some_and(|deadline| deadline <= entry.time) {
            self.deadlines.remove_min();
        }
    }
}

/// This is one test, since its parts must not run at the same time.
#[test]
fn waiting_is_cheap() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let cluster = Cluster::new(3, Transport::Tcp);
    let replicas = [1, 2, 3].map(|pid| {
        let data = directory.path().join(pid.to_string());
        Arc::new(Replica::start(&cluster.config, Pid::new(pid), data, Timers::default()).unwrap())
    });
    for replica in &replicas {
        replica.propose(Command::Write).unwrap();
    }
    let leader = &replicas[replicas[0].status().leader.unwrap().as_u32() as usize - 1];
    futures_need_no_threads(leader);
    an_idle_cluster_writes_nothing(leader, directory.path());
    writes_continue(leader);
}

fn futures_need_no_threads(replica: &Arc<Replica<Timers>>) {
    let threads = || fs::read_dir("/proc/self/task").unwrap().count();
    let (before, begun) = (threads(), Instant::now());
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let (submitted, mut tasks) = (Arc::new(Barrier::new(TASKS + 1)), JoinSet::new());
    // A reader blocks `apply`, so all proposals are pending at once. It runs on another thread than the runtime.
    let (hold, held) = bounded(0);
    let (most, mut responses) = thread::scope(|scope| {
        scope.spawn(|| replica.read_local(|_| held.iter().count()));
        hold.send(()).unwrap();
        runtime.block_on(async {
            for _ in 0..TASKS {
                let (replica, submitted) = (Arc::clone(replica), Arc::clone(&submitted));
                tasks.spawn(async move {
                    let pending = replica.submit(Command::Write).unwrap();
                    tokio::join!(pending, submitted.wait()).0.unwrap()
                });
            }
            submitted.wait().await;
            let without_reader = threads() - 1;
            drop(hold);
            (without_reader, tasks.join_all().await)
        })
    });
    println!(
        "{TASKS} pending proposals: {most} threads, {before} before, done in {:.0?}",
        begun.elapsed()
    );
    responses.sort_unstable();
    responses.dedup();
    assert_eq!(responses.len(), TASKS);
    assert!(most <= before);
}

fn an_idle_cluster_writes_nothing(replica: &Replica<Timers>, directory: &Path) {
    const SETTLE: Duration = Duration::from_secs(5);
    const IDLE: Duration = Duration::from_secs(10);

    replica.propose(DISTANT).unwrap();
    let observe_after = |time| {
        thread::sleep(time);
        (replica.status().committed, modification_times(directory))
    };
    let ([before, after], _) = with_waiters(replica, || [SETTLE, IDLE].map(observe_after));
    assert_eq!(before, after);
    println!("idle for {IDLE:?}: no entry, and none of {} files has changed", after.1.len());
    replica.propose(Command::Cancel).unwrap();
}

fn modification_times(directory: &Path) -> Vec<(PathBuf, SystemTime)> {
    let list = |path: &Path| path.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let files = list(directory).flat_map(|server| list(&server));
    files.map(|file| (file.clone(), file.metadata().unwrap().modified().unwrap())).collect()
}

fn writes_continue(replica: &Replica<Timers>) {
    let measure = || BATCHES.map(|batch| write_rate(replica, batch));
    let with_deadlines = |schedule| {
        replica.propose(schedule).unwrap();
        let rates = measure();
        replica.propose(Command::Cancel).unwrap();
        rates
    };
    let (mut rounds, mut wake_times) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (waiters, wake_time) = with_waiters(replica, measure);
        let (both, _) = with_waiters(replica, || with_deadlines(DUE));
        rounds.push([measure(), waiters, with_deadlines(DISTANT), with_deadlines(DUE), both]);
        wake_times.push(wake_time.as_secs_f64() * 1e3);
    }
    println!("all waiters return within {:.0} ms", median(wake_times));
    let names = [
        "nothing waits",
        "waiters",
        "distant deadlines",
        "due deadlines",
        "waiters, due deadlines",
    ];
    let mut lowest = f64::MAX;
    for (column, batch) in BATCHES.iter().enumerate() {
        for (row, name) in names.iter().enumerate() {
            let rate = median(rounds.iter().map(|round| round[row][column]));
            let ratio = median(rounds.iter().map(|round| round[row][column] / round[0][column]));
            println!("{batch:>3} at a time, {name:<22} {rate:>7.0} writes/s, ratio {ratio:.2}");
            lowest = lowest.min(ratio);
        }
    }
    assert!(lowest >= MIN_RATIO, "the writes fall to {lowest:.2} of their rate");
}

/// Calls `run` while threads are in `wait_for`. Also returns how long it takes to release them all.
fn with_waiters<R>(replica: &Replica<Timers>, run: impl FnOnce() -> R) -> (R, Duration) {
    let releases = replica.read(|timers| timers.releases).unwrap();
    let (result, released) = thread::scope(|scope| {
        let (starting, started) = bounded::<()>(0);
        for mut starting in vec![Some(starting); WAITERS] {
            let is_released = move |timers: &Timers| {
                starting.take();
                (timers.releases > releases).then_some(())
            };
            scope.spawn(|| replica.wait_for(2 * BOUND, is_released).unwrap());
        }
        // The channel disconnects when each closure has run once.
        started.recv().unwrap_err();
        let outcome = (run(), Instant::now());
        replica.propose(Command::Release).unwrap();
        outcome
    });
    (result, released.elapsed())
}

fn write_rate(replica: &Replica<Timers>, batch: usize) -> f64 {
    let (begun, mut writes) = (Instant::now(), 0);
    while begun.elapsed() < TURN {
        let pending: Vec<_> = (0..batch).map(|_| replica.submit(Command::Write).unwrap()).collect();
        for pending in pending {
            pending.wait(BOUND).unwrap();
        }
        writes += batch;
    }
    writes as f64 / begun.elapsed().as_secs_f64()
}

fn median(figures: impl IntoIterator<Item = f64>) -> f64 {
    let mut figures = Vec::from_iter(figures);
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
