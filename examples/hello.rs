//! Two servers greet each other: `cargo run --example hello`.
//!
//! It shows what every program on this library does: configure, start, send, receive, end.

use std::error::Error;

use raft_cluster::{Config, Envelope, Pid, Server};

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    // Every server knows the whole cluster. `Config::local` puts all servers on this host. In
    // production the configuration is a file (`Config::load`), and each server is a process on a
    // host of its own.
    let config = Config::local(2);

    // A mailbox contains two channels: the outbox and the inbox. `Server` is the handle to the
    // threads that connect them with the other servers.
    let (one, server_one) = Server::start(&config, ONE)?;
    let (two, server_two) = Server::start(&config, TWO)?;

    // A broadcast goes to all other servers, also to those that start later.
    one.outbox.send(Envelope::broadcast("hello there"))?;
    let greeting = two.inbox.recv()?;
    println!("server 2 receives from server {}: {}", greeting.from, text(&greeting));
    two.outbox.send(Envelope::to(greeting.from, "hello yourself"))?;

    // An inbox ends once all servers have dropped their outboxes, and so does this loop.
    drop(one.outbox);
    drop(two.outbox);
    for answer in one.inbox {
        println!("server 1 receives from server {}: {}", answer.from, text(&answer));
    }

    // This fails if a message was lost.
    server_one.finish()?;
    server_two.finish()?;
    Ok(())
}

/// Decodes the bytes of a message as text.
fn text(envelope: &Envelope) -> String {
    String::from_utf8_lossy(&envelope.msg).into_owned()
}
