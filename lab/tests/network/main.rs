//! Behaviour that depends on the real kernel, resolver and libzmq. The tests need root.
//!
//! The servers use keys if `LAB_KEYS` is set.

mod links;
mod names;
mod ports;

use std::env;

use anyhow::Result;
use lab::BOUND;
use lab::servers::Servers;
use lab::waits::receive;
use raft_cluster::{Envelope, Mailbox, Server};

type Running = (Mailbox, Server);

fn servers_at(urls: impl IntoIterator<Item: ToString>) -> Servers {
    let servers = Servers::at(urls);
    if env::var_os("LAB_KEYS").is_some() { servers.with_keys() } else { servers }
}

/// Sends 100 messages of 10 kB and their replies, and checks their order.
fn exchange((one, _): &Running, (two, server_two): &Running) -> Result<()> {
    for id in 0..100 {
        let request = Envelope::to(server_two.pid(), vec![7; 10_000]).with_id(id);
        one.outbox.send_timeout(request, BOUND)?;
    }
    for _ in 0..100 {
        let request = receive(two);
        two.outbox.send_timeout(request.reply(request.msg_id.to_string()), BOUND)?;
    }
    (0..100).for_each(|id| assert_eq!(receive(one).msg, id.to_string()));
    Ok(())
}
