//! The examples that need no input end without an error.

#[path = "../../examples/hello.rs"]
mod hello;
#[path = "../../examples/request_reply.rs"]
mod request_reply;
#[path = "../../examples/with_keys.rs"]
mod with_keys;

use harness::{Finished, Process, command, example, within_bound};

#[test]
fn hello_ends() {
    within_bound("hello ends", || hello::main().unwrap());
}

#[test]
fn request_reply_ends() {
    within_bound("request_reply ends", || request_reply::main().unwrap());
}

#[test]
fn worker_pool_finishes_all_jobs_although_workers_are_killed() {
    let Finished { code, stdout, stderr } =
        Process::spawn(&mut command(example("worker_pool"))).finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    assert_eq!(stdout.iter().filter(|line| line.starts_with("killing")).count(), 2, "{stdout:#?}");
    assert_eq!(stdout.last().unwrap(), "all 100 jobs are done; the last one found 5133 primes");
}

#[test]
fn with_keys_ends() {
    within_bound("with_keys ends", || with_keys::main().unwrap());
}
