//! Distributes jobs to worker threads: `cargo run --example worker_pool`.
//!
//! Server 1 sends jobs to servers 2 and 3, and collects the results. Each worker runs several threads, which share its
//! inbox. The example also shows how to limit the jobs in flight, and how to end the workers. In production, each
//! server is a process of its own.

use std::collections::BTreeMap;
use std::error::Error;
use std::thread;

use raft_cluster::{Config, Envelope, Event, Mailbox, Pid, Sender, Server};

const BOSS: Pid = Pid::new(1);
const THREADS: usize = 3;

/// How many jobs are in flight per worker: one for each thread, and as many again in its inbox.
const AHEAD: usize = 2 * THREADS;

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let config = Config::local(3);
    let start = |pid| Server::builder(&config, pid).idle_timeout(None).start();
    let boss = start(BOSS)?;
    let workers = [start(Pid::new(2))?, start(Pid::new(3))?];
    let jobs: Vec<u32> = (1..=40).map(|n| n * 1_000).collect();
    thread::scope(|scope| {
        for (mailbox, server) in workers {
            scope.spawn(move || work(&mailbox, server));
        }
        let (mailbox, server) = boss;
        let results = hand_out(&jobs, &mailbox, &server.peers())?;
        for (id, primes) in results.iter().filter(|(id, _)| *id % 10 == 0) {
            println!("job {id}: {primes} primes");
        }
        // The boss received all results. It is dropped here, and the workers end when they notice that.
        Ok(())
    })
}

/// Sends the jobs to the workers, and returns the results by the number of the job.
///
/// This example does not handle crashes. If a worker dies, its jobs are lost. A real program would
/// watch for `Event::Down` and `Event::Restarted`, and send these jobs again.
fn hand_out(
    jobs: &[u32],
    mailbox: &Mailbox,
    workers: &[Pid],
) -> Result<BTreeMap<i64, usize>, Box<dyn Error>> {
    let mut jobs_left = (1..).zip(jobs);
    // Each worker gets `AHEAD` jobs, and then a new one for each result. This way, fast workers get
    // more jobs, and the inboxes never fill up. Without such a limit, the boss could block on its
    // outbox while the workers wait for it to read.
    let mut free: Vec<Pid> = workers.iter().flat_map(|worker| [*worker; AHEAD]).collect();
    let mut results = BTreeMap::new();
    while results.len() < jobs.len() {
        for (worker, (id, job)) in free.drain(..).zip(jobs_left.by_ref()) {
            // The `msg_id` is the number of the job. The result carries the same id.
            mailbox.outbox.send(Envelope::json(worker, job)?.with_id(id))?;
        }
        // Results arrive in any order. The map sorts them by job.
        let result = mailbox.inbox.recv()?;
        free.push(result.from);
        results.insert(result.msg_id, result.parse_json()?);
    }
    Ok(results)
}

/// Runs a worker until the boss leaves. Its threads share one inbox.
fn work(mailbox: &Mailbox, server: Server) {
    let pid = server.pid();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..THREADS {
            // Both ends of a mailbox can be cloned. Each job goes to one free thread.
            let mailbox = mailbox.clone();
            threads.push(scope.spawn(move || serve_all(&mailbox)));
        }
        // The threads keep their outboxes, so this server does not leave by itself. After the boss leaves, `shutdown`
        // ends the inbox, and the threads with it.
        let over = |event: &Event| matches!(event, Event::Left(BOSS) | Event::Down(BOSS));
        let _ = server.events().iter().find(over);
        server.shutdown();
        let mut jobs = 0;
        for thread in threads {
            jobs += thread.join().expect("the thread does not panic");
        }
        println!("server {pid} has done {jobs} jobs");
    });
}

/// Takes jobs until the inbox ends. Returns how many it completed.
fn serve_all(mailbox: &Mailbox) -> usize {
    let mut done = 0;
    for job in &mailbox.inbox {
        if serve(&job, &mailbox.outbox) {
            done += 1;
        }
    }
    done
}

/// Does one job, and returns whether the result was sent.
fn serve(job: &Envelope, outbox: &Sender<Envelope>) -> bool {
    let Ok(below) = job.parse_json::<u32>() else { return false };
    let is_prime = |n: &u32| (2..).take_while(|d| d * d <= *n).all(|d| n % d != 0);
    let primes = (2..below).filter(is_prime).count();
    let Ok(result) = Envelope::json(job.from, &primes) else { return false };
    outbox.send(result.with_id(job.msg_id)).is_ok()
}
