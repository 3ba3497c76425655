//! Sends each line of its input to server 1, and loses none if that server restarts gracefully.
//!
//! It exits with 0 only if the whole input has entered the receiver's inbox, so it fails if Ctrl-C
//! or SIGTERM stops it early. It cannot tell whether the receiver has crashed with lines in that
//! inbox. If you must know that, use a `Job`. Nor can it tell whether the program that writes its
//! input has failed, so use the shell's `set -o pipefail`.
//!
//! If any peer has just stopped or crashed, the program can wait 30 s for it before it exits,
//! although all lines have arrived. That is because `finish` says goodbye to every peer. It also
//! closes the inbox, so the receiver must keep reading even if it cannot send messages back.
//!
//! Run it as server 2 of `config.json`, with the example `service` as server 1:
//!
//! ```text
//! seq 1000 | cargo run --example producer -- 2
//! ```
//!
//! A copy of this file needs the crates `raft-cluster` and `signal-hook`.

use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{env, thread};

use raft_cluster::crossbeam_channel::{bounded, select};
use raft_cluster::{BoxError, Config, Envelope, Mailbox, OnOutage, Pid, Sender, Server};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

const RECEIVER: Pid = Pid::new(1);

/// `finish` gives up on a peer that has been away for this long. `send` waits without a limit.
const LINGER: Duration = Duration::from_secs(30);

/// How long a graceful stop may take. Docker kills a process after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// How long a signal may take to be noticed after it has ended the program that writes our input.
const SIGNAL_DELAY: Duration = Duration::from_millis(250);

fn main() -> Result<(), BoxError> {
    let pid: Pid = env::args().nth(1).ok_or("usage: producer PID")?.parse()?;
    let config = Config::load("config.json")?;
    if pid == RECEIVER || !config.pids().contains(&RECEIVER) {
        return Err(format!("the receiver, server {RECEIVER}, must be one of the peers").into());
    }
    let is_stopping = flag_signals()?;
    let signals = Signals::new([SIGINT, SIGTERM])?;
    let (mailbox, server) = Server::builder(&config, pid)
        .on_outage(OnOutage::Wait) // however long the receiver is away
        .linger(LINGER)
        .start()?;
    drain_on_signal(signals, &server);
    print_events(&server);

    let unterminated = produce_until_stopped(&mailbox)?;
    // Ctrl-C also ends the program that writes to our pipe, usually within a line. That looks like
    // the end of the input, so send a last line without a newline only if no signal follows.
    if unterminated.is_some() {
        thread::sleep(SIGNAL_DELAY);
    }
    if is_stopping.load(Ordering::SeqCst) {
        return Err("stopped before the end of the input".into());
    }
    if let Some(line) = unterminated {
        mailbox.outbox.send(Envelope::to(RECEIVER, line))?;
    }
    // This waits until every line has arrived. It fails if a message was lost in either direction.
    server.finish()?;
    Ok(())
}

/// Sends the input, and blocks while the receiver is slow or away. If the last line has no newline,
/// returns that line instead of sending it.
fn produce(outbox: &Sender<Envelope>) -> Result<Option<Vec<u8>>, BoxError> {
    let mut input = io::stdin().lock();
    let mut buffer = Vec::new();
    loop {
        buffer.clear();
        input.read_until(b'\n', &mut buffer)?;
        // Some editors begin a file with a byte order mark.
        let line = buffer.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&buffer);
        if line.is_empty() {
            return Ok(None);
        }
        let Some(text) = line.strip_suffix(b"\r\n").or(line.strip_suffix(b"\n")) else {
            return Ok(Some(line.to_vec()));
        };
        outbox.send(Envelope::to(RECEIVER, text.to_vec()))?;
    }
}

/// Runs `produce` and returns its result, or fails if a signal ends the inbox first.
fn produce_until_stopped(mailbox: &Mailbox) -> Result<Option<Vec<u8>>, BoxError> {
    // A read of stdin cannot be interrupted, so it needs a thread that is never joined.
    let (result_sender, results) = bounded(1);
    let outbox = mailbox.outbox.clone();
    thread::spawn(move || {
        let result = produce(&outbox);
        let _ = result_sender.send(result); // fails only after a signal
    });
    loop {
        select! {
            recv(results) -> result => match result {
                Ok(result) => return result,
                Err(_) => return Err("the producing thread has panicked".into()),
            },
            recv(mailbox.inbox) -> envelope => match envelope {
                // Discard the peers' messages, because a full inbox would block their outboxes.
                Ok(_) => {}
                Err(_) => return Err("stopped before the end of the input".into()),
            },
        }
    }
}

/// Returns a flag that the first signal sets.
///
/// A second Ctrl-C ends the process at once. A second SIGTERM does not, because the command
/// `timeout` sends two.
fn flag_signals() -> io::Result<Arc<AtomicBool>> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    // These actions run in order, so the first Ctrl-C checks the flag before it sets it.
    flag::register_conditional_shutdown(SIGINT, 128 + SIGINT, Arc::clone(&is_stopping))?;
    flag::register(SIGINT, Arc::clone(&is_stopping))?;
    flag::register(SIGTERM, Arc::clone(&is_stopping))?;
    Ok(is_stopping)
}

/// Drains the server at the first signal, which ends the inbox after the messages that it holds.
fn drain_on_signal(mut signals: Signals, server: &Server) {
    let drainer = server.drainer();
    thread::spawn(move || {
        signals.forever().next();
        drainer.drain(STOP_TIMEOUT);
        eprintln!("stopping; press Ctrl-C to quit at once");
    });
}

/// Prints events such as "peer 2 is up" in the background.
fn print_events(server: &Server) {
    let events = server.events().clone();
    thread::spawn(move || {
        for event in events {
            eprintln!("{event}");
        }
    });
}
