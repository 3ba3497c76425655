//! Questions and answers with deadlines: `cargo run --example request_reply`.
//!
//! Two servers ask each other at the same time, from several threads. Then both stop gracefully,
//! one after the other. They share a process here, so each reads its inbox on a thread. A program
//! with one server does that in `main`, as the example `service` shows.
//!
//! The thread that reads the inbox must never wait for space in an outbox. If both servers blocked
//! while sending an answer, each could wait forever for the other to read. `Asker::answer` never
//! waits.

use std::error::Error;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use raft_cluster::{Asker, Config, Envelope, LossError, Mailbox, Pid, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREADS: usize = 4;
const QUESTIONS: usize = 25;
const DEADLINE: Duration = Duration::from_secs(10);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let config = Config::local(2);
    let (mailbox_one, server_one) = Server::start(&config, ONE)?;
    let (mailbox_two, server_two) = Server::start(&config, TWO)?;
    let ask_one = server_one.asker();
    let ask_two = server_two.asker();
    thread::scope(|scope| {
        let worker_one = scope.spawn(|| serve(&mailbox_one, &ask_one));
        let worker_two = scope.spawn(|| serve(&mailbox_two, &ask_two));
        let other = scope.spawn(|| ask_many(&ask_two, ONE));
        println!("server 1 got {} right answers", ask_many(&ask_one, TWO));
        println!("server 2 got {} right answers", other.join().unwrap_or_default());

        stop(server_two, worker_two)?;
        // Server 2 is gone, so `ask` waits for it to come back, and fails after the timeout.
        if let Err(error) = ask_one.ask(TWO, "are you back?", Duration::from_millis(100)) {
            println!("server 1 asked a server that is not there: {error}");
        }
        stop(server_one, worker_one)
    })?;
    Ok(())
}

/// Lets the worker answer the questions that are already in the inbox, and then ends the server.
fn stop(server: Server, worker: ScopedJoinHandle<'_, ()>) -> Result<(), LossError> {
    server.drain(DEADLINE);
    worker.join().expect("the worker does not panic");
    server.shutdown()?;
    Ok(())
}

/// Answers questions until the inbox ends. Do long work on other threads, which can
/// share a clone of the inbox.
fn serve(mailbox: &Mailbox, asker: &Asker) {
    for question in mailbox.inbox.iter().filter(Envelope::is_question) {
        if let Err(error) = asker.answer(&question, question.msg.to_ascii_uppercase()) {
            // The peer reads too slowly. Its question will time out, and it can ask again.
            eprintln!("an answer was dropped: {error}");
        }
    }
}

/// Asks from several threads at once, and counts the right answers.
fn ask_many(asker: &Asker, peer: Pid) -> usize {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for _ in 0..THREADS {
            threads.push(scope.spawn(|| ask_in_turn(asker, peer)));
        }
        let mut right = 0;
        for thread in threads {
            right += thread.join().expect("the thread does not panic");
        }
        right
    })
}

/// Asks one question after the other. Returns the number of right answers.
fn ask_in_turn(asker: &Asker, peer: Pid) -> usize {
    let mut right = 0;
    for number in 0..QUESTIONS {
        let answer = asker.ask(peer, format!("question {number}"), DEADLINE);
        if answer.is_ok_and(|answer| answer.msg == format!("QUESTION {number}")) {
            right += 1;
        }
    }
    right
}
