//! Uses a server from async code: `cargo run --example with_tokio`.
//!
//! The library blocks, so the functions `send` and `forward` keep its calls off the runtime's
//! threads. Both preserve backpressure: a slow reader makes the sending task wait. They need
//! tokio's features `macros`, `rt` and `sync`.

use std::thread;

use raft_cluster::{Config, Envelope, Mailbox, Pid, Receiver, Sender, Server};
use tokio::sync::mpsc;
use tokio::task::{coop, spawn_blocking};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Puts an envelope into an outbox. If that is full, another thread waits for it.
///
/// Do not cancel this future, for example with a timeout. That thread keeps waiting, so the message
/// may still go out, even after later ones. If you cannot wait, use `try_send`.
async fn send(outbox: &Sender<Envelope>, envelope: Envelope) -> Result<()> {
    coop::consume_budget().await; // lets other tasks run now and then
    if let Err(error) = outbox.try_send(envelope) {
        let outbox = outbox.clone();
        spawn_blocking(move || outbox.send(error.into_inner())).await??;
    }
    Ok(())
}

/// Turns the inbox, or a clone of the events, into a channel of tokio. A crash loses the messages
/// in that channel, like those in the inbox.
fn forward<T: Send + 'static>(channel: Receiver<T>) -> mpsc::Receiver<T> {
    let (sender, receiver) = mpsc::channel(64);
    thread::spawn(move || {
        for item in channel {
            if sender.blocking_send(item).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Sends 30 MB to the peer, and counts the messages from it.
async fn exchange(config: &Config, pid: Pid) -> Result<usize> {
    let (Mailbox { outbox, inbox, .. }, server) = Server::start(config, pid)?;
    let mut inbox = forward(inbox);
    let reader = tokio::spawn(async move {
        let mut count = 0;
        while let Some(_envelope) = inbox.recv().await {
            count += 1;
        }
        count
    });

    for _ in 0..30_000 {
        send(&outbox, Envelope::broadcast(vec![0; 1000])).await?;
    }
    drop(outbox); // lets the inbox end once the peer has finished
    let count = reader.await?;
    spawn_blocking(move || server.finish()).await??;
    Ok(count)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let config = Config::local(2);
    let counts = tokio::try_join!(exchange(&config, Pid::new(1)), exchange(&config, Pid::new(2)))?;
    println!("the servers have received {} and {} messages", counts.0, counts.1);
    Ok(())
}
