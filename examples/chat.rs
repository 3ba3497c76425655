//! A chat of several processes. In two terminals:
//!
//! ```sh
//! cargo run --example chat 1
//! cargo run --example chat 2
//! ```
//!
//! Each line that you type is broadcast, and received lines are printed. Ctrl-D ends the program.
//! The example shows how to wait for several channels at once, and how to leave by dropping the
//! outbox.

use std::env;
use std::error::Error;
use std::thread;
use std::time::Duration;

use raft_cluster::crossbeam_channel::{Receiver, Sender, after, bounded, never, select};
use raft_cluster::{Config, Envelope, Event, Pid, Server};

/// How long the chat still shows messages of others after the end of its own input.
const PATIENCE: Duration = Duration::from_secs(5);

fn main() -> Result<(), Box<dyn Error>> {
    let pid: Pid = env::args().nth(1).ok_or("which server: 1 or 2?")?.parse()?;
    let config = Config::load("config.json")?;
    // By default, a server that dropped its outbox ends after two seconds without a message. People
    // pause for longer than that. A server that starts later receives all earlier lines.
    let (mailbox, server) =
        Server::builder(&config, pid).idle_timeout(None).linger(PATIENCE).start()?;
    eprintln!("server {} listens on {}", server.pid(), server.url());

    let typing = read_lines(mailbox.outbox);
    listen(&mailbox.inbox, server.events().clone(), typing);

    // Waits until the peers acknowledge all lines, at most for the linger time.
    let report = server.shutdown();
    for peer in report.peers.iter().filter(|peer| !peer.undelivered.is_empty()) {
        eprintln!("{} lines were not delivered to server {}", peer.undelivered.len(), peer.pid);
    }
    Ok(())
}

/// Broadcasts each line of the input. The returned channel disconnects at the end of the input.
///
/// Reading a terminal blocks, so this needs a thread. The thread owns the only outbox. When it
/// ends, it drops the outbox, and the server leaves the cluster.
fn read_lines(outbox: Sender<Envelope>) -> Receiver<()> {
    let (open, typing) = bounded(0);
    thread::spawn(move || {
        let _open: Sender<()> = open;
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if outbox.send(Envelope::broadcast(line)).is_err() {
                return;
            }
        }
    });
    typing
}

/// Prints received lines until the inbox ends, which happens after this server and all its peers
/// leave. Returns at the latest `PATIENCE` after the end of the input.
fn listen(inbox: &Receiver<Envelope>, mut events: Receiver<Event>, mut typing: Receiver<()>) {
    let mut leaving = never();
    loop {
        select! {
            recv(inbox) -> envelope => match envelope {
                Ok(envelope) => {
                    println!("{}: {}", envelope.from, String::from_utf8_lossy(&envelope.msg));
                }
                Err(_) => return,
            },
            // Events arrive on a separate channel, so their order relative to the messages is not
            // exact.
            recv(events) -> event => match event {
                Ok(event) => eprintln!("{event}"),
                Err(_) => events = never(),
            },
            recv(typing) -> _ => {
                typing = never();
                leaving = after(PATIENCE);
            }
            recv(leaving) -> _ => return,
        }
    }
}
