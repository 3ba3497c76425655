//! Behaviour that depends on the real kernel, resolver and libzmq. The tests need root.
//!
//! The servers use keys if `LAB_KEYS` is set.

mod causes;
mod links;
mod names;
mod ports;

use anyhow::Result;
use lab::BOUND;
use lab::hosts::Hosts;
use lab::network::Namespace;
use lab::servers::Servers;
use lab::waits::receive;
use raft_cluster::{Envelope, Mailbox, Server};

struct Running {
    mailbox: Mailbox,
    server: Server,
}

impl From<(Mailbox, Server)> for Running {
    fn from((mailbox, server): (Mailbox, Server)) -> Self {
        Self { mailbox, server }
    }
}

fn servers_at(urls: impl IntoIterator<Item: ToString>) -> Servers {
    Servers::at(urls).with_keys_on_request()
}

fn with_hosts(test: impl FnOnce(Hosts) -> Result<()>) -> Result<()> {
    Namespace::new()?.enter(|| test(Hosts::new()?))
}

/// Sends 100 messages of 10 kB and their replies, and checks their order.
fn exchange(client: &Running, responder: &Running) -> Result<()> {
    let one = &client.mailbox;
    let two = &responder.mailbox;
    for id in 0..100 {
        let request = Envelope::to(responder.server.pid(), vec![7; 10_000]).with_id(id);
        one.outbox.send_timeout(request, BOUND)?;
    }
    for _ in 0..100 {
        let request = receive(two);
        two.outbox.send_timeout(request.reply(request.msg_id.to_string()), BOUND)?;
    }
    for id in 0..100 {
        assert_eq!(receive(one).msg, id.to_string());
    }
    Ok(())
}
