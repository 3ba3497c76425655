//! A boss whose workers ask for their tasks: `cargo run --example boss`.
//!
//! When a worker sends a result, the boss responds with the next task. A fast worker therefore gets
//! more tasks than a slow one, and no inbox holds more than one message for each worker.
//!
//! The servers are threads here, and would be processes in production.

use std::ops::Range;
use std::thread;

use raft_cluster::{BoxError, Config, Envelope, Job, JobError, Mailbox, Pid};

const BOSS: Pid = Pid::new(1);
const WORKERS: [Pid; 2] = [Pid::new(2), Pid::new(3)];

const LIMIT: u64 = 100_000;
const TASK_SIZE: u64 = 1_000;

fn main() -> Result<(), JobError> {
    let config = &Config::local(3);
    let primes = thread::scope(|scope| {
        // The workers' results can be ignored: if a worker fails, the boss's `run` fails too.
        for pid in WORKERS {
            scope.spawn(move || Job::new(config, pid, [BOSS]).run(work));
        }
        Job::new(config, BOSS, WORKERS).run(deal_tasks)
    })?;
    println!("there are {primes} primes below {LIMIT}");
    Ok(())
}

fn deal_tasks(mailbox: Mailbox) -> Result<usize, BoxError> {
    let mut primes = 0;
    for number in 0..LIMIT / TASK_SIZE {
        let request = mailbox.inbox.recv()?;
        primes += request.parse_json::<usize>()?;
        let task = number * TASK_SIZE..(number + 1) * TASK_SIZE;
        mailbox.outbox.send(Envelope::json(request.from, &task)?)?;
    }

    // Dropping the outbox ends the workers' inboxes. Once their closures have returned, the boss's
    // inbox ends too.
    drop(mailbox.outbox);
    for last_result in mailbox.inbox {
        primes += last_result.parse_json::<usize>()?;
    }
    Ok(primes)
}

fn work(mailbox: Mailbox) -> Result<(), BoxError> {
    // The boss sends a task only in response to a result, so start by reporting 0 primes.
    mailbox.outbox.send(Envelope::json(BOSS, &0)?)?;
    for task in mailbox.inbox {
        let numbers: Range<u64> = task.parse_json()?;
        let primes = numbers.filter(|&number| is_prime(number)).count();
        mailbox.outbox.send(Envelope::json(BOSS, &primes)?)?;
    }
    Ok(())
}

fn is_prime(number: u64) -> bool {
    number >= 2 && (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}
