//! A broker whose workers may crash: `cargo run --example broker`.
//!
//! ```text
//! client ── question ──► broker ── task ──► an idle worker
//!        ◄── answer ────        ◄─ result ─
//! ```
//!
//! The workers are processes of their own. Each crashes in its tenth task, and is started again.
//! The broker then passes that task to another worker, so the client notices nothing.
//!
//! A worker may also die after it has done a task and before its result arrives. Such a task runs
//! twice, which is harmless here, because it changes nothing. A task that does change something
//! needs a unique id in its question, which the workers check and store in one shared database.
//!
//! To let the example end, a worker exits as soon as the broker is gone, and the broker when the
//! client has left. In production, workers and broker would keep running, to survive an outage or a
//! late start, and the client would retry after an error.

use std::collections::{BTreeSet, VecDeque};
use std::error::Error;
use std::process::{self, Command};
use std::time::Duration;
use std::{env, thread};

use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Config, Envelope, Event, PeerState, Pid, Server};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// A worker's result: the square of a number, or why the question is invalid.
type Square = std::result::Result<u64, String>;

const CLIENT: Pid = Pid::new(1);
const BROKER: Pid = Pid::new(2);
const WORKERS: [Pid; 2] = [Pid::new(3), Pid::new(4)];

const TIMEOUT: Duration = Duration::from_secs(60);

/// The exit status of a worker that crashes.
const CRASHED: i32 = 42;

/// Without arguments, runs the whole cluster. To start a worker, the program runs itself again with
/// arguments: the worker's pid, and the urls of all servers.
fn main() -> Result<()> {
    let mut arguments = env::args().skip(1);
    if let Some(pid) = arguments.next() {
        let mut config = Config::builder();
        for (number, url) in (1..).zip(arguments) {
            config = config.server(Pid::new(number), url);
        }
        return run_worker(&config.build()?, pid.parse()?);
    }

    let config = &Config::local(4);
    thread::scope(|scope| {
        let mut threads = vec![scope.spawn(|| run_broker(config))];
        for pid in WORKERS {
            threads.push(scope.spawn(move || supervise(config, pid)));
        }
        run_client(config)?;
        for thread in threads {
            thread.join().expect("the thread does not panic")?;
        }
        Ok(())
    })
}

fn run_client(config: &Config) -> Result<()> {
    // Keep the mailbox although it is never used. Once a message arrives for a dropped inbox, the
    // server accepts no more messages, not even answers.
    let (_mailbox, server) = Server::start(config, CLIENT)?;
    let asker = server.asker();
    if let Err(reason) = asker.ask_json::<Square>(BROKER, "seven", TIMEOUT)? {
        println!("a worker has rejected a question: {reason}");
    }
    let mut sum = 0;
    for number in 1..=50_u64 {
        let square: Square = asker.ask_json(BROKER, &number, TIMEOUT)?;
        sum += square?;
    }
    println!("the squares of 1 to 50 add up to {sum}");
    server.shutdown()?;
    Ok(())
}

/// Passes questions to idle workers, and their results back, until the client leaves.
fn run_broker(config: &Config) -> Result<()> {
    let (mailbox, server) = Server::start(config, BROKER)?;
    let asker = server.asker();
    let (caller, results) = asker.calls::<(Pid, Envelope)>();
    let mut waiting = VecDeque::new();
    // A worker gets only one task at a time, so faster workers get more tasks.
    let mut busy = BTreeSet::new();
    loop {
        select! {
            // Any other event only wakes this loop, because a worker may have come up.
            recv(server.events()) -> event => {
                if let Event::Left { peer: CLIENT, .. } = event? {
                    return Ok(());
                }
            }
            recv(mailbox.inbox) -> envelope => {
                let envelope = envelope?;
                if envelope.is_question() {
                    waiting.push_back(envelope);
                }
            }
            recv(results) -> result => {
                let ((worker, question), result) = result?;
                busy.remove(&worker);
                match result {
                    // This fails if the result is too large, or too many are queued for the client.
                    Ok(answer) => if let Err(error) = asker.answer(&question, answer.msg) {
                        eprintln!("a result was dropped: {error}");
                    },
                    Err(error) => {
                        println!("worker {worker} is gone, so its task waits again: {error}");
                        waiting.push_front(question);
                    }
                }
            }
        }
        // Drop the questions that have timed out, or they would pile up while no worker is idle.
        waiting.retain(|question| asker.is_awaited(question));
        for worker in WORKERS {
            let is_up = server.stats_of(worker).is_some_and(|peer| peer.state == PeerState::Up);
            if !is_up || busy.contains(&worker) {
                continue;
            }
            let Some(question) = waiting.pop_front() else { break };
            busy.insert(worker);
            let task = question.msg.clone();
            caller.start((worker, question), &[worker], task, TIMEOUT);
        }
    }
}

/// Runs a worker in a process of its own, and starts it again after each staged crash.
fn supervise(config: &Config, pid: Pid) -> Result<()> {
    let urls = config.pids().iter().filter_map(|pid| config.url(*pid));
    let mut worker = Command::new(env::current_exe()?);
    worker.arg(pid.to_string()).args(urls);
    loop {
        let status = worker.status()?;
        if status.success() {
            return Ok(());
        }
        if status.code() != Some(CRASHED) {
            return Err(format!("worker {pid} has failed with {status}").into());
        }
    }
}

/// Squares numbers until the broker is gone.
fn run_worker(config: &Config, pid: Pid) -> Result<()> {
    let (mailbox, server) = Server::start(config, pid)?;
    let asker = server.asker();
    let mut tasks = 0;
    loop {
        select! {
            recv(mailbox.inbox) -> task => {
                let task = task?;
                tasks += 1;
                if tasks == 10 {
                    process::exit(CRASHED);
                }
                asker.answer_json(&task, &square(&task))?;
            }
            // Stop once the broker is gone, even if a task is waiting: nobody would get the result.
            recv(server.events()) -> event => match event? {
                Event::Left { peer: BROKER, .. }
                | Event::Down { peer: BROKER, .. }
                | Event::Absent { peer: BROKER, .. } => return Ok(()),
                _ => {}
            },
        }
    }
}

/// Runs a task. The error goes to the client: if a bad task ended its worker instead, the broker
/// would pass it on, and it would end every other worker too.
fn square(task: &Envelope) -> Square {
    let number: u64 = task.parse_json().map_err(|error| error.to_string())?;
    number.checked_mul(number).ok_or_else(|| format!("{number} is too large"))
}
