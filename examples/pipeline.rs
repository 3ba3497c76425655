//! A pipeline that loses nothing in an outage: `cargo run --example pipeline`.
//!
//! ```text
//!          ┌─► worker ─┐
//! source ──┤           ├──► sink
//!          └─► worker ─┘
//! ```
//!
//! The servers are threads here, and would be processes in production. They may start in any order,
//! and an outage may last a minute. If one fails, the sink names it instead of printing a wrong
//! total. The example `farm` shows how to go on without a worker.

use std::thread;

use raft_cluster::{BoxError, Config, Envelope, Job, JobError, Mailbox, Pid};

const SOURCE: Pid = Pid::new(1);
const WORKERS: [Pid; 2] = [Pid::new(2), Pid::new(3)];
const SINK: Pid = Pid::new(4);

const LAST: u64 = 1_000;

fn main() -> Result<(), JobError> {
    let config = &Config::local(4);
    let total = thread::scope(|scope| {
        // The other servers' results can be ignored: if one of them fails, the sink's `run` fails
        // too.
        scope.spawn(|| Job::new(config, SOURCE, []).run(deal_numbers));
        for pid in WORKERS {
            scope.spawn(move || Job::new(config, pid, [SOURCE]).run(square));
        }
        Job::new(config, SINK, WORKERS).run(add_up)
    })?;
    println!("the squares of 1 to {LAST} add up to {total}");
    Ok(())
}

fn deal_numbers(mailbox: Mailbox) -> Result<(), BoxError> {
    let outbox = mailbox.outbox;
    for (number, worker) in (1..=LAST).zip(WORKERS.into_iter().cycle()) {
        outbox.send(Envelope::json(worker, &number)?)?;
    }
    Ok(())
}

fn square(mailbox: Mailbox) -> Result<(), BoxError> {
    for task in mailbox.inbox {
        let number: u64 = task.parse_json()?;
        mailbox.outbox.send(Envelope::json(SINK, &(number * number))?)?;
    }
    Ok(())
}

fn add_up(mailbox: Mailbox) -> Result<u64, BoxError> {
    let mut total = 0;
    for square in mailbox.inbox {
        total += square.parse_json::<u64>()?;
    }
    Ok(total)
}
