//! A service that answers questions in upper case, and prints all other messages.
//!
//! Run it as server 1 of `config.json`, and stop it with Ctrl-C or SIGTERM:
//!
//! ```text
//! cargo run --example service -- 1
//! ```
//!
//! A copy of this file needs the crates `raft-cluster` and `signal-hook`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::{env, io, thread};

use raft_cluster::{Asker, BoxError, Config, Mailbox, Pid, Server};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::Signals;

/// How long a graceful stop may take. Docker kills a process after 10 s.
const STOP_TIMEOUT: Duration = Duration::from_secs(8);

fn main() -> Result<(), BoxError> {
    let pid: Pid = env::args().nth(1).ok_or("usage: service PID")?.parse()?;
    let config = Config::load("config.json")?;
    let signals = Signals::new([SIGINT, SIGTERM])?;
    // Start the server after your own setup. It accepts messages at once, and they would be lost
    // if the setup failed.
    let (mailbox, server) = Server::start(&config, pid)?;
    drain_on_signal(signals, &server)?;
    print_events(&server);

    // The main thread reads the inbox, so that a panic or an error ends the process.
    serve(&mailbox, &server.asker())?;
    server.shutdown()?; // fails if this stop has lost messages
    Ok(())
}

/// Handles messages until the inbox ends.
///
/// This loop must not wait for a peer, or one stuck client would block all others. `answer` never
/// waits, but `send` and `ask` can.
fn serve(mailbox: &Mailbox, asker: &Asker) -> Result<(), BoxError> {
    for envelope in &mailbox.inbox {
        if envelope.is_question() {
            let answer = envelope.msg.to_ascii_uppercase();
            // Do not use `?` on an error that a client can cause, because it ends the service.
            if let Err(error) = asker.answer(&envelope, answer) {
                eprintln!("cannot answer server {}: {error}", envelope.from);
            }
        } else {
            println!("{} sent {:?}", envelope.from, envelope.msg);
        }
    }
    Ok(())
}

/// Drains the server at the first signal, which ends the inbox after the messages that it holds.
///
/// A second Ctrl-C ends the process at once. A second SIGTERM does not, because the command
/// `timeout` sends two.
fn drain_on_signal(mut signals: Signals, server: &Server) -> io::Result<()> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    // These actions run in order, so the first Ctrl-C checks the flag before it sets it.
    flag::register_conditional_shutdown(SIGINT, 128 + SIGINT, Arc::clone(&is_stopping))?;
    flag::register(SIGINT, Arc::clone(&is_stopping))?;
    flag::register(SIGTERM, is_stopping)?;
    let drainer = server.drainer();
    thread::spawn(move || {
        signals.forever().next();
        drainer.drain(STOP_TIMEOUT);
        eprintln!("stopping; press Ctrl-C to quit at once");
    });
    Ok(())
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
