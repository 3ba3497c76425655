//! A job scheduler with blocking workers and a recurring job. A request that a client repeats is
//! applied once.
//!
//! Run this in three terminals, with 1, 2 and 3:
//!
//! ```sh
//! cargo run --release -p raft-replica --example scheduler -- 1
//! ```
//!
//! Type `backup` to run that job, or `report 5` to run one every five seconds. The server prints
//! the whole request, with its new id. Paste that at another server, like a client that retries
//! after a timeout. The job is not added again.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use std::{env, io, thread};

use raft_replica::{Config, Entry, Pid, ProposeError, Replica, RequestId, StateMachine};
use serde::{Deserialize, Serialize};

/// If a worker does not finish a job within this time, another one gets it.
const CLAIM: Duration = Duration::from_secs(30);

/// When a timer is due, and the index of the entry that created it.
type TimerId = (SystemTime, u64);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Scheduler {
    ready: VecDeque<String>,
    /// The jobs that become ready later: recurring ones, and those that a worker claimed.
    timers: BTreeMap<TimerId, Job>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Job {
    name: String,
    every_seconds: Option<NonZeroU32>,
}

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Submit(Job),
    Claim,
    Finish(TimerId),
}

impl StateMachine for Scheduler {
    type Command = Command;
    /// The job that a worker claimed.
    type Response = Option<(TimerId, String)>;

    fn apply(&mut self, command: Command, entry: &Entry) -> Self::Response {
        match command {
            Command::Submit(job) => {
                self.enqueue(job, entry.index, entry.time);
                None
            }
            Command::Claim => {
                let name = self.ready.pop_front()?;
                let claim = (entry.time + CLAIM, entry.index);
                self.timers.insert(claim, Job { name: name.clone(), every_seconds: None });
                Some((claim, name))
            }
            Command::Finish(claim) => {
                self.timers.remove(&claim);
                None
            }
        }
    }

    /// On full disks, the workers must still be able to empty the queue.
    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Claim | Command::Finish(_))
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.timers.keys().next().map(|(time, _)| *time)
    }

    fn on_deadline(&mut self, entry: &Entry) {
        while let Some(timer) = self.timers.first_entry() {
            let &(due, index) = timer.key();
            if due > entry.time {
                break;
            }
            let job = timer.remove();
            self.enqueue(job, index, entry.time);
        }
    }
}

impl Scheduler {
    /// Makes a job ready, and plans its next run. That counts from now, so an outage causes no
    /// burst of runs.
    fn enqueue(&mut self, job: Job, index: u64, now: SystemTime) {
        self.ready.push_back(job.name.clone());
        if let Some(seconds) = job.every_seconds {
            let due = now + Duration::from_secs(seconds.get().into());
            self.timers.insert((due, index), job);
        }
    }
}

/// Runs jobs until the server stops.
fn work(replica: &Replica<Scheduler>) -> Result<(), ProposeError<Option<(TimerId, String)>>> {
    let has_job = |scheduler: &Scheduler| (!scheduler.ready.is_empty()).then_some(());
    while replica.wait_for(Duration::MAX, has_job).is_ok() {
        // Another worker may be faster. Unlike `propose`, this waits through an outage of any
        // length.
        if let Some((claim, name)) = replica.submit(&Command::Claim)?.wait(Duration::MAX)? {
            println!("Running {name}.");
            replica.submit(&Command::Finish(claim))?.wait(Duration::MAX)?;
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = env::args().nth(1).ok_or("which server? Add 1, 2 or 3")?.parse()?;
    let config = Config::load(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/config.json"))?;
    let directory = env::temp_dir().join(format!("scheduler-{pid}"));
    let replica = Arc::new(Replica::start(&config, pid, directory, Scheduler::default())?);
    for _ in 0..2 {
        let replica = Arc::clone(&replica);
        thread::spawn(move || {
            if let Err(error) = work(&replica) {
                eprintln!("A worker ends: {error}");
            }
        });
    }
    println!("Type `[ID] JOB [SECONDS]`, such as `backup`.");
    for line in io::stdin().lines() {
        match submit(&replica, &line?) {
            Ok(()) => println!("Accepted."),
            Err(error) => println!("{error}"),
        }
    }
    replica.shutdown();
    Ok(())
}

fn submit(replica: &Replica<Scheduler>, line: &str) -> Result<(), Box<dyn Error>> {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    // A client on another machine would make the id itself, and send it with each attempt.
    let id = match words.first().map(|word| word.parse()) {
        Some(Ok(id)) => {
            words.remove(0);
            id
        }
        _ => RequestId::new(),
    };
    let name = words.first().ok_or("the job is missing")?.to_string();
    let every_seconds = words.get(1).map(|word| word.parse()).transpose()?;
    println!("Request: {id} {}", words.join(" "));
    replica.propose_once(id, &Command::Submit(Job { name, every_seconds }))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use raft_replica::testing::{Cluster, Failure, Rng, Simulation};

    use super::*;

    fn report(seconds: u32) -> Command {
        Command::Submit(Job { name: "report".to_owned(), every_seconds: NonZeroU32::new(seconds) })
    }

    fn command(scheduler: &Scheduler, random: &mut Rng) -> Command {
        let timer = random.choice(scheduler.timers.keys());
        match (random.u8(..3), timer) {
            (0, _) => report(60 * random.u32(..2)),
            (1, Some(timer)) => Command::Finish(*timer),
            _ => Command::Claim,
        }
    }

    #[test]
    fn all_copies_agree() -> Result<(), Failure> {
        Simulation::new(Scheduler::default, command).seeds(0..50).run()
    }

    #[test]
    fn a_request_that_is_repeated_at_another_server_adds_one_job() {
        let mut cluster = Cluster::new(3, 1, Scheduler::default);
        let id = cluster.request_id();
        for server in [1, 2].map(Pid::new) {
            let ticket = cluster.propose_once(server, id, report(0));
            assert_eq!(cluster.wait(ticket), Some(None));
        }
        assert_eq!(cluster.read(Pid::new(3), |scheduler| scheduler.ready.len()), Some(1));
    }

    #[test]
    fn a_recurring_job_misses_no_run_when_the_leader_dies() {
        let mut cluster = Cluster::new(3, 1, Scheduler::default);
        cluster.propose(Pid::new(1), report(10));
        cluster.run(Duration::from_secs(20));
        cluster.kill(cluster.leader().unwrap());
        cluster.run(Duration::from_secs(75));
        let survivor = cluster.leader().unwrap();
        assert_eq!(cluster.read(survivor, |scheduler| scheduler.ready.len()), Some(10));
    }
}
