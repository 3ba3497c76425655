//! The service of the README: `cargo run --example service -- 1`. Stop it with Ctrl-C.
//!
//! It reads its inbox in `main`, so a panic or an error in the handler ends the process.

use std::{env, thread, time::Duration};

use raft_cluster::{BoxError, Config, Envelope, Pid, Server};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

fn main() -> Result<(), BoxError> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let config = Config::load("config.json")?;
    let pid: Pid = env::args().nth(1).ok_or("pass a pid")?.parse()?;
    let (mailbox, server) = Server::start(&config, pid)?;

    let events = server.events().clone();
    thread::spawn(move || {
        for event in events {
            eprintln!("{event}"); // such as "peer 2 is up"
        }
    });
    let drainer = server.drainer();
    thread::spawn(move || {
        signals.forever().next();
        drainer.drain(Duration::from_secs(8)); // ends the inbox
    });

    let asker = server.asker();
    for envelope in &mailbox.inbox {
        if envelope.is_question() {
            if let Err(error) = asker.answer(&envelope, envelope.msg.to_ascii_uppercase()) {
                eprintln!("{error}");
            }
        } else if envelope.msg != "thanks" {
            println!("{} sent {:?}", envelope.from, envelope.msg);
            mailbox.outbox.send(Envelope::to(envelope.from, "thanks"))?;
        }
    }
    // Here, stop and join your other threads that use the server.
    server.shutdown()?; // fails if this stop lost messages
    Ok(())
}
