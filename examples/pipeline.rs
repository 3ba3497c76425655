//! A pipeline that loses nothing in an outage: `cargo run --example pipeline`.
//!
//! ```text
//!          ┌─► worker ─┐
//! source ──┤           ├──► sink
//!          └─► worker ─┘
//! ```
//!
//! The servers are threads here, and would be processes in production. They may start in any order.
//! A worker that crashes loses the jobs in its inbox: the example `broker` survives that. A server
//! that is cut off while the source leaves cannot tell that from an outage, and keeps waiting.

use std::error::Error;
use std::thread;

use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Config, Envelope, Event, Mailbox, OnOutage, Pid, Server};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SOURCE: Pid = Pid::new(1);
const WORKERS: [Pid; 2] = [Pid::new(2), Pid::new(3)];
const SINK: Pid = Pid::new(4);

const JOBS: u64 = 10_000;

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
fn start(config: &Config, pid: Pid) -> Result<(Mailbox, Server)> {
    Ok(Server::builder(config, pid).on_outage(OnOutage::Wait).start()?)
}

/// Deals the jobs to the workers in turn, and waits for the total.
fn run_source(config: &Config) -> Result<()> {
    let (mailbox, server) = start(config, SOURCE)?;
    for (number, worker) in (1..=JOBS).zip(WORKERS.into_iter().cycle()) {
        mailbox.outbox.send(Envelope::json(worker, &number)?)?;
    }

    // Wait for the result before leaving. A server that leaves waits only five seconds for its last
    // acknowledgements, and busy workers may need much longer.
    let total: u64 = mailbox.inbox.recv()?.parse_json()?;
    println!("the squares of 1 to {JOBS} add up to {total}");
    server.shutdown();
    Ok(())
}

/// Squares numbers until the source has left.
fn run_worker(config: &Config, pid: Pid) -> Result<()> {
    let (mailbox, server) = start(config, pid)?;
    let work = |job: Envelope| -> Result<()> {
        let number: u64 = job.parse_json()?;
        Ok(mailbox.outbox.send(Envelope::json(SINK, &(number * number))?)?)
    };
    loop {
        select! {
            recv(mailbox.inbox) -> job => work(job?)?,
            recv(server.events()) -> event => {
                if let Event::Left { peer: SOURCE, .. } = event? {
                    break;
                }
            }
        }
    }

    // `Left` says that the last job has entered the inbox, not that this thread has read it. If the
    // source was stopped early, jobs are still waiting there, and nobody would send them again.
    for job in mailbox.inbox.try_iter() {
        work(job)?;
    }
    server.shutdown();
    Ok(())
}

/// Adds up the results, and tells the source the total.
fn run_sink(config: &Config) -> Result<()> {
    let (mailbox, server) = start(config, SINK)?;
    let mut total = 0;
    for _ in 0..JOBS {
        total += mailbox.inbox.recv()?.parse_json::<u64>()?;
    }
    mailbox.outbox.send(Envelope::json(SOURCE, &total)?)?;

    // Stay until the source has the total, however long an outage lasts.
    server.events().iter().find(|event| matches!(event, Event::Left { peer: SOURCE, .. }));
    server.shutdown();
    Ok(())
}
