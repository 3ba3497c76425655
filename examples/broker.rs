//! Distributes jobs to workers that crash and restart: `cargo run --example worker_pool`.
//!
//! Server 1 is the boss. It starts servers 2 to 4 as worker processes, sends them jobs, and collects the results. On
//! the way, it kills a worker and restarts it, and later kills one for good. Every job still gets a result.
//!
//! A worker may die after it has done a job and before its result arrives. Such a job runs twice, so jobs must be
//! idempotent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::error::Error;
use std::process::{Child, Command};
use std::{env, io, thread};

use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Config, Envelope, Event, Incarnation, Mailbox, Pid, Sender, Server};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const BOSS: Pid = Pid::new(1);
const JOBS: i64 = 100;

/// How many threads each worker runs.
const THREADS: usize = 2;

/// How many jobs a worker holds: one for each thread, and as many again in its inbox. With this limit, fast workers
/// get more jobs, and the boss never blocks on its outbox while the workers wait for it to read.
const JOBS_PER_WORKER: usize = 2 * THREADS;

/// Runs the boss. For a worker, the arguments are its pid and the urls of all servers.
fn main() -> Result<()> {
    let mut arguments = env::args().skip(1);
    let Some(pid) = arguments.next() else { return run_boss() };
    let mut config = Config::builder();
    for (number, url) in (1..).zip(arguments) {
        config = config.server(Pid::new(number), url);
    }
    run_worker(&config.build()?, pid.parse()?)
}

fn run_boss() -> Result<()> {
    let config = Config::local(4);
    let (mailbox, server) = Server::start(&config, BOSS)?;
    let mut processes = BTreeMap::new();
    for pid in server.peers() {
        processes.insert(pid, start_worker(&config, pid)?);
    }

    let mut pool = Pool { waiting: (1..=JOBS).collect(), ..Pool::default() };
    let mut received = 0;
    while pool.results.len() < JOBS as usize {
        pool.assign_jobs(&mailbox.outbox)?;
        select! {
            recv(server.events()) -> event => pool.handle_event(&event?),
            recv(mailbox.inbox) -> result => {
                let result = result?;
                pool.handle_result(&result)?;
                received += 1;
                cause_trouble(received, result.from, &config, &mut processes)?;
            }
        }
    }
    println!("all {JOBS} jobs are done; the last one found {} primes", pool.results[&JOBS]);

    // A worker ends when it sees the boss leave. But one that has only just started may never see the boss.
    for process in processes.values_mut() {
        process.kill()?;
        process.wait()?;
    }
    Ok(())
}

/// The jobs, and the workers that hold them. The `msg_id` of a job and of its result is the number of the job.
#[derive(Default)]
struct Pool {
    waiting: VecDeque<i64>,
    workers: BTreeMap<Pid, Worker>,
    results: BTreeMap<i64, usize>,
}

/// A worker process that is up.
struct Worker {
    incarnation: Incarnation,
    jobs: BTreeSet<i64>,
}

impl Pool {
    /// Only events add and remove workers, because events are in order among themselves. If workers registered with a
    /// message, the `Down` of an old process could be handled after the message of its successor.
    fn handle_event(&mut self, event: &Event) {
        match *event {
            Event::Up { peer, incarnation, .. } => {
                self.workers.insert(peer, Worker { incarnation, jobs: BTreeSet::new() });
            }
            Event::Down { peer, .. }
            | Event::Restarted { peer, .. }
            | Event::Left { peer, .. }
            | Event::OneWay { peer, .. } => {
                let Some(worker) = self.workers.remove(&peer) else { return };
                println!("{event}, so its {} jobs go to other workers", worker.jobs.len());
                self.waiting.extend(worker.jobs);
            }
            _ => {}
        }
    }

    /// Accepts a result even if its worker has died since.
    fn handle_result(&mut self, result: &Envelope) -> Result<()> {
        let job = result.msg_id;
        self.results.insert(job, result.parse_json()?);
        self.waiting.retain(|waiting| *waiting != job);
        if let Some(worker) = self.workers.get_mut(&result.from) {
            if worker.incarnation == result.incarnation {
                worker.jobs.remove(&job);
            }
        }
        Ok(())
    }

    fn assign_jobs(&mut self, outbox: &Sender<Envelope>) -> Result<()> {
        for (pid, worker) in &mut self.workers {
            while worker.jobs.len() < JOBS_PER_WORKER {
                let Some(job) = self.waiting.pop_front() else { return Ok(()) };
                worker.jobs.insert(job);
                let limit = job * 500;
                let envelope = Envelope::json(*pid, &limit)?.with_id(job);
                // If this process dies, the boss reassigns the job, so the next process must not get it too.
                outbox.send(envelope.for_incarnation(worker.incarnation))?;
            }
        }
        Ok(())
    }
}

/// Kills the worker that sent the 20th result and restarts it. Kills the sender of the 60th for good.
fn cause_trouble(
    received: usize,
    worker: Pid,
    config: &Config,
    processes: &mut BTreeMap<Pid, Child>,
) -> io::Result<()> {
    if received != 20 && received != 60 {
        return Ok(());
    }
    if let Some(mut process) = processes.remove(&worker) {
        println!("killing worker {worker}");
        process.kill()?;
        process.wait()?;
    }
    if received == 20 {
        processes.insert(worker, start_worker(config, worker)?);
    }
    Ok(())
}

fn start_worker(config: &Config, pid: Pid) -> io::Result<Child> {
    let urls = config.pids().iter().filter_map(|pid| config.url(*pid));
    Command::new(env::current_exe()?).arg(pid.to_string()).args(urls).spawn()
}

/// Runs a worker until the boss is gone.
fn run_worker(config: &Config, pid: Pid) -> Result<()> {
    let (mailbox, server) = Server::start(config, pid)?;
    for _ in 0..THREADS {
        // Both ends of a mailbox can be cloned. Each job goes to one free thread.
        let mailbox = mailbox.clone();
        thread::spawn(move || {
            if let Err(error) = serve(&mailbox) {
                eprintln!("worker {pid}: {error}");
            }
        });
    }
    for event in server.events() {
        if let Event::Left { peer: BOSS, .. } | Event::Down { peer: BOSS, .. } = event {
            break;
        }
    }
    Ok(())
}

/// Does jobs until the inbox ends. Each job asks for the number of primes below a limit.
fn serve(mailbox: &Mailbox) -> Result<()> {
    for job in &mailbox.inbox {
        let limit: u32 = job.parse_json()?;
        let is_prime = |n: &u32| (2..).take_while(|d| d * d <= *n).all(|d| n % d != 0);
        let primes = (2..limit).filter(is_prime).count();
        mailbox.outbox.send(job.reply_json(&primes)?)?;
    }
    Ok(())
}
