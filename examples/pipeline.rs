//! A pipeline that loses nothing in an outage: `cargo run --example pipeline`.
//!
//! ```text
//!          ┌─► worker ─┐
//! source ──┤           ├──► sink
//!          └─► worker ─┘
//! ```
//!
//! The servers are threads here, and would be processes in production. They may start in any order,
//! and an outage may last a minute. If one crashes, the sink fails instead of printing a wrong
//! total. The example `broker` shows how to go on without a worker.

use std::error::Error;
use std::thread;
use std::time::Duration;

use raft_cluster::crossbeam_channel::{after, never, select};
use raft_cluster::{Builder, Config, Envelope, Event, Mailbox, OnOutage, Pid, Server};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SOURCE: Pid = Pid::new(1);
const WORKERS: [Pid; 2] = [Pid::new(2), Pid::new(3)];
const SINK: Pid = Pid::new(4);

const JOBS: u64 = 10_000;

/// How long a server waits for one that is away, before it gives up.
const PATIENCE: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let config = &Config::local(4);
    thread::scope(|scope| {
        let mut threads = vec![scope.spawn(|| run_source(config))];
        for pid in WORKERS {
            threads.push(scope.spawn(move || run_worker(config, pid)));
        }
        run_sink(config)?;
        for thread in threads {
            thread.join().expect("the thread does not panic")?;
        }
        Ok(())
    })
}

/// By default, messages return once a window of them waits for a peer that is away. A pipeline
/// needs every message, so its servers wait instead.
fn builder(config: &Config, pid: Pid) -> Builder<'_> {
    Server::builder(config, pid).on_outage(OnOutage::Wait).linger(PATIENCE)
}

/// Deals the jobs to the workers in turn.
fn run_source(config: &Config) -> Result<()> {
    let (mailbox, server) = builder(config, SOURCE).start()?;
    for (number, worker) in (1..=JOBS).zip(WORKERS.into_iter().cycle()) {
        mailbox.outbox.send(Envelope::json(worker, &number)?)?;
    }
    // This waits until the workers have taken all jobs, however slow they are.
    server.finish()?;
    Ok(())
}

fn run_worker(config: &Config, pid: Pid) -> Result<()> {
    // No jobs wait in an inbox without capacity, so the worker can stop between any two of them.
    // The source keeps the others for the next process.
    let (mailbox, server) = builder(config, pid).inbox_capacity(0).start()?;
    if let Err(error) = work(&mailbox, &server) {
        // Merely returning would tell the sink that this worker has finished.
        server.shutdown();
        return Err(error);
    }
    server.finish()?;
    Ok(())
}

/// Squares numbers until the source has finished. The inbox cannot end to say so, because the
/// worker still needs its outbox.
fn work(mailbox: &Mailbox, server: &Server) -> Result<()> {
    let square = |job: Envelope| -> Result<()> {
        let number: u64 = job.parse_json()?;
        Ok(mailbox.outbox.send(Envelope::json(SINK, &(number * number))?)?)
    };
    let mut end_of_patience = never();
    loop {
        select! {
            recv(mailbox.inbox) -> job => square(job?)?,
            recv(server.events()) -> event => match event? {
                Event::Left { peer: SOURCE, finished: true, .. } => break,
                Event::Left { peer: SOURCE, .. }
                | Event::Down { peer: SOURCE, .. }
                | Event::Absent { peer: SOURCE, .. } => end_of_patience = after(PATIENCE),
                Event::Up { peer: SOURCE, .. } => end_of_patience = never(),
                _ => {}
            },
            recv(end_of_patience) -> _ => return Err("the source is gone".into()),
        }
    }
    // `Left` says that the last job has entered the inbox. Unless that has no capacity, jobs may
    // still be waiting there.
    for job in mailbox.inbox.try_iter() {
        square(job)?;
    }
    Ok(())
}

/// Adds up the results, until all other servers have finished.
fn run_sink(config: &Config) -> Result<()> {
    let (mailbox, server) = builder(config, SINK).start()?;
    drop(mailbox.outbox);
    let mut total = 0;
    for result in mailbox.inbox {
        total += result.parse_json::<u64>()?;
    }
    // This fails if the inbox has ended because a server was lost.
    server.finish()?;
    println!("the squares of 1 to {JOBS} add up to {total}");
    Ok(())
}
