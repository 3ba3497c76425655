//! The ways to connect servers.

use std::sync::Arc;

use anyhow::Result;
use lab::allocator;
use lab::servers::Servers;
use lab::waits::await_all_up;
use parking_lot::Mutex;
use raft_cluster::{BusyPoll, Bytes, Envelope, Mailbox, Pid, Recipient, Server};
use serde::{Deserialize, Serialize};

use crate::endpoint::{Endpoint, Inbox, Layout, Received};
#[cfg(feature = "rivals")]
use crate::rivals::Rival;
use crate::{batching, libzmq};

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Contender {
    /// `raft-cluster` with its default options.
    Library,
    /// The same with `BusyPoll::Never`.
    Sleep,
    Tls,
    TlsSleep,
    /// A DEALER socket for each peer, and a loop that sends.
    Libzmq,
    /// The sockets of `Libzmq`, with many messages in each frame.
    LibzmqBatching,
    /// Two sockets that carry both directions. This is libzmq's fastest way to ping and pong.
    LibzmqPair,
    /// The sockets of `Libzmq` behind the threads and channels of the library, but without its
    /// protocol.
    LibzmqBehindThreads,
    #[cfg(feature = "rivals")]
    Rival(Rival),
}

impl Contender {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Library => "without TLS",
            Self::Sleep => "without TLS, `BusyPoll::Never`",
            Self::Tls => "with TLS",
            Self::TlsSleep => "with TLS, `BusyPoll::Never`",
            Self::Libzmq | Self::LibzmqPair => "raw libzmq",
            Self::LibzmqBatching => "libzmq, batched by hand",
            Self::LibzmqBehindThreads => "libzmq behind two threads",
            #[cfg(feature = "rivals")]
            Self::Rival(rival) => rival.name(),
        }
    }

    pub fn connect(self, layout: Layout) -> Result<Vec<Endpoint>> {
        allocator::keep_freed_memory();
        let servers = Servers::on_loopback(layout.servers);
        match self {
            Self::Library => library(layout, &servers, BusyPoll::default()),
            Self::Sleep => library(layout, &servers, BusyPoll::Never),
            Self::Tls => library(layout, &servers.with_keys(), BusyPoll::default()),
            Self::TlsSleep => library(layout, &servers.with_keys(), BusyPoll::Never),
            Self::Libzmq => libzmq::connect(layout, &servers),
            Self::LibzmqBatching => batching::connect(layout, &servers),
            Self::LibzmqPair => libzmq::connect_pair(layout, &servers),
            Self::LibzmqBehindThreads => {
                let endpoints = libzmq::connect(layout, &servers)?;
                Ok(endpoints.into_iter().map(libzmq::behind_threads).collect())
            }
            #[cfg(feature = "rivals")]
            Self::Rival(rival) => rival.connect(layout, &servers),
        }
    }
}

fn library(layout: Layout, servers: &Servers, busy_poll: BusyPoll) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    for &pid in servers.config()?.pids() {
        let (mailbox, server) = servers.start_with(pid, |builder| builder.busy_poll(busy_poll))?;
        endpoints.push(from_mailbox(layout, mailbox, server));
    }
    for endpoint in &endpoints {
        if let Some(server) = &endpoint.server {
            await_all_up(server);
        }
    }
    Ok(endpoints)
}

fn from_mailbox(layout: Layout, mailbox: Mailbox, server: Server) -> Endpoint {
    let Mailbox { outbox, inbox, .. } = mailbox;
    let message = Bytes::from(vec![7; layout.message_bytes]);
    let to = match layout.servers {
        2 => Recipient::Peer(Pid::new(3 - server.pid().as_u32())),
        _ => Recipient::Broadcast,
    };
    let send = move |number: u64| {
        let mut envelope = Envelope::broadcast(message.clone()).with_id(number as i64);
        envelope.to = to;
        Ok(outbox.send(envelope)?)
    };
    let receive = move || {
        let Envelope { from, msg_id, msg, .. } = inbox.recv()?;
        let sender = from.as_u32() as usize - 1;
        Ok(Received { sender, number: Some(msg_id as u64), bytes: msg.len() })
    };
    let outbox = Arc::new(Mutex::new(send));
    Endpoint { outbox, inbox: Inbox::blocking(receive), server: Some(server) }
}
