//! The ways to connect servers.

use std::sync::Arc;

use anyhow::{Context, Result};
use harness::free_address;
use lab::servers::Servers;
use lab::waits::await_all_up;
use parking_lot::Mutex;
use raft_cluster::{Bytes, Envelope, Idle, Mailbox, Pid, Recipient, Server};
use serde::{Deserialize, Serialize};

use crate::shared;

/// How many messages libzmq queues at each end. With its default of 1,000, it blocks more often.
const HIGH_WATER_MARK: i32 = 10_000;

/// glibc keeps freed blocks that are smaller than the largest one so far. The library frees one of this size.
const LARGE_BLOCK_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contender {
    /// `raft-cluster` with its default options.
    Library,
    WithKeys,
    Sleep,
    /// A DEALER socket for each peer, and a loop that sends.
    Libzmq,
}

/// The first `senders` servers send to all others.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Layout {
    pub servers: usize,
    pub senders: usize,
    pub message_bytes: usize,
}

/// The application's side of a server.
pub struct Endpoint {
    /// Sends the message with this number to all peers.
    pub send: Box<dyn FnMut(u64) -> Result<()> + Send>,
    pub receive: Box<dyn FnMut() -> Result<Received> + Send>,
    pub server: Option<Server>,
}

pub struct Received {
    pub sender: usize,
    /// `None` for raw messages, because they all share one buffer.
    pub number: Option<u64>,
    pub bytes: usize,
}

impl Contender {
    pub fn name(self) -> &'static str {
        match self {
            Self::Library => "no keys",
            Self::WithKeys => "keys",
            Self::Sleep => "no keys, `Idle::Sleep`",
            Self::Libzmq => "raw libzmq",
        }
    }

    pub fn connect(self, layout: Layout) -> Result<Vec<Endpoint>> {
        let servers = Servers::on_loopback(layout.servers);
        match self {
            Self::Library => library(layout, &servers, Idle::default()),
            Self::WithKeys => library(layout, &servers.with_keys(), Idle::default()),
            Self::Sleep => library(layout, &servers, Idle::Sleep),
            Self::Libzmq => (0..layout.servers).map(|at| libzmq(layout, &servers, at)).collect(),
        }
    }
}

fn library(layout: Layout, servers: &Servers, idle: Idle) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    for &pid in servers.config()?.pids() {
        let (mailbox, server) = servers.start_with(pid, |builder| builder.idle(idle))?;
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
    let send = move |number| {
        let mut envelope = Envelope::broadcast(message.clone()).with_id(number as i64);
        envelope.to = to;
        Ok(outbox.send(envelope)?)
    };
    let receive = move || {
        let Envelope { from, msg_id, msg, .. } = inbox.recv()?;
        let sender = from.as_u32() as usize - 1;
        Ok(Received { sender, number: Some(msg_id as u64), bytes: msg.len() })
    };
    Endpoint { send: Box::new(send), receive: Box::new(receive), server: Some(server) }
}

fn libzmq(layout: Layout, servers: &Servers, at: usize) -> Result<Endpoint> {
    let mut urls: Vec<_> = servers.urls.values().map(|url| format!("tcp://{url}")).collect();
    let context = zmq::Context::new();
    let listener = dealer(&context)?;
    listener.bind(&urls.remove(at))?;
    let mut peers = Vec::new();
    if at < layout.senders {
        for url in &urls {
            let socket = dealer(&context)?;
            socket.connect(url)?;
            peers.push(socket);
        }
    }
    let send = move |message| {
        for peer in &mut peers {
            shared::send(peer, message)?;
        }
        Ok(())
    };
    Ok(from_sockets(layout, at, send, move |message| listener.recv(message, 0)))
}

/// Connects two sockets that carry both directions. This is libzmq's fastest way to ping and pong.
pub fn libzmq_pair(layout: Layout) -> Result<Vec<Endpoint>> {
    let url = format!("tcp://{}", free_address());
    let sockets = [dealer(&zmq::Context::new())?, dealer(&zmq::Context::new())?];
    sockets[0].bind(&url)?;
    sockets[1].connect(&url)?;
    let endpoint = |(at, socket): (usize, zmq::Socket)| {
        let sender = Arc::new(Mutex::new(socket));
        let receiver = Arc::clone(&sender);
        let send = move |message| shared::send(&mut sender.lock(), message);
        from_sockets(layout, at, send, move |message| receiver.lock().recv(message, 0))
    };
    Ok(sockets.into_iter().enumerate().map(endpoint).collect())
}

fn dealer(context: &zmq::Context) -> Result<zmq::Socket> {
    let socket = context.socket(zmq::DEALER)?;
    socket.set_sndhwm(HIGH_WATER_MARK)?;
    socket.set_rcvhwm(HIGH_WATER_MARK)?;
    Ok(socket)
}

/// Gives libzmq the library's two advantages: a tuned allocator, and one buffer for all messages.
fn from_sockets(
    layout: Layout,
    at: usize,
    mut send: impl FnMut(&'static [u8]) -> zmq::Result<()> + Send + 'static,
    receive: impl Fn(&mut zmq::Message) -> zmq::Result<()> + Send + 'static,
) -> Endpoint {
    drop(zmq::Message::with_size(LARGE_BLOCK_BYTES));
    let mut outgoing = vec![7; layout.message_bytes];
    outgoing[0] = at as u8;
    let outgoing: &'static [u8] = outgoing.leak();
    let send = move |_number| Ok(send(outgoing)?);

    let mut incoming = zmq::Message::new();
    let receive = move || {
        receive(&mut incoming)?;
        let sender = *incoming.first().context("a message is empty")?;
        Ok(Received { sender: sender.into(), number: None, bytes: incoming.len() })
    };
    Endpoint { send: Box::new(send), receive: Box::new(receive), server: None }
}
