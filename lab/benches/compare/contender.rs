//! The ways to connect servers.

use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result};
use crossbeam_channel::{Receiver, Sender, bounded};
use lab::servers::{Servers, free_address};
use lab::waits::await_all_up;
use parking_lot::Mutex;
use raft_cluster::{Bytes, Envelope, Idle, Pid, Recipient, Server};
use serde::{Deserialize, Serialize};

/// How many messages libzmq queues at each end. With its default of 1,000, it blocks more often.
const HIGH_WATER_MARK: i32 = 10_000;

/// The default capacity of the library's channels.
const CHANNEL_CAPACITY: usize = 4_096;

/// A raw message begins with 64 bits: the index of its sender, and this many for its number.
const NUMBER_BITS: u32 = 48;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contender {
    /// `raft-cluster` with its default options.
    Library,
    WithKeys,
    Sleep,
    Poll,
    /// A DEALER socket for each peer, and a loop that sends.
    Libzmq,
    /// Outboxes and inboxes without a network: the cost of the API itself.
    Channels,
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
    pub number: u64,
    pub bytes: usize,
}

impl Contender {
    pub fn name(self) -> &'static str {
        match self {
            Self::Library => "raft-cluster",
            Self::WithKeys => "with keys",
            Self::Sleep => "`Idle::Sleep`",
            Self::Poll => "`Idle::Poll`",
            Self::Libzmq => "raw libzmq",
            Self::Channels => "channels alone",
        }
    }

    pub fn connect(self, layout: Layout) -> Result<Vec<Endpoint>> {
        let servers = Servers::on_loopback(layout.servers);
        match self {
            Self::Library => library(layout, &servers, Idle::default()),
            Self::WithKeys => library(layout, &servers.with_keys(), Idle::default()),
            Self::Sleep => library(layout, &servers, Idle::Sleep),
            Self::Poll => library(layout, &servers, Idle::Poll),
            Self::Libzmq => (0..layout.servers).map(|at| libzmq(layout, &servers, at)).collect(),
            Self::Channels => Ok(channels(layout)),
        }
    }
}

fn library(layout: Layout, servers: &Servers, idle: Idle) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    for &pid in servers.config()?.pids() {
        let (mailbox, server) = servers.start_with(pid, |builder| builder.idle(idle))?;
        let endpoint = from_channels(layout, pid, mailbox.outbox, mailbox.inbox);
        endpoints.push(Endpoint { server: Some(server), ..endpoint });
    }
    for endpoint in &endpoints {
        if let Some(server) = &endpoint.server {
            await_all_up(server);
        }
    }
    Ok(endpoints)
}

/// Starts a thread for each server that moves envelopes from its outbox to all other inboxes.
fn channels(layout: Layout) -> Vec<Endpoint> {
    let (all, inboxes): (Vec<_>, Vec<_>) =
        (0..layout.servers).map(|_| bounded(CHANNEL_CAPACITY)).unzip();
    let endpoint = |(at, inbox)| {
        let (outbox, envelopes) = bounded::<Envelope>(CHANNEL_CAPACITY);
        let mut peers = all.clone();
        peers.swap_remove(at);
        thread::spawn(move || {
            for envelope in envelopes {
                for peer in &peers {
                    peer.send(envelope.clone()).unwrap();
                }
            }
        });
        from_channels(layout, Pid::new(at as u32 + 1), outbox, inbox)
    };
    inboxes.into_iter().enumerate().map(endpoint).collect()
}

fn from_channels(
    layout: Layout,
    pid: Pid,
    outbox: Sender<Envelope>,
    inbox: Receiver<Envelope>,
) -> Endpoint {
    let message = Bytes::from(vec![7; layout.message_bytes]);
    let to = match layout.servers {
        2 => Recipient::Peer(Pid::new(3 - pid.as_u32())),
        _ => Recipient::Broadcast,
    };
    let send = move |number| {
        let mut envelope = Envelope::broadcast(message.clone()).with_id(number as i64);
        envelope.from = pid;
        envelope.to = to;
        Ok(outbox.send(envelope)?)
    };
    let receive = move || {
        let Envelope { from, msg_id, msg, .. } = inbox.recv()?;
        Ok(Received { sender: from.as_u32() as usize - 1, number: msg_id as u64, bytes: msg.len() })
    };
    Endpoint { send: Box::new(send), receive: Box::new(receive), server: None }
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
    let send = move |message: &[u8]| {
        for peer in &peers {
            peer.send(message, 0)?;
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
        let send = move |message: &[u8]| sender.lock().send(message, 0);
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

fn from_sockets(
    layout: Layout,
    at: usize,
    send: impl Fn(&[u8]) -> zmq::Result<()> + Send + 'static,
    receive: impl Fn(&mut zmq::Message) -> zmq::Result<()> + Send + 'static,
) -> Endpoint {
    let mut outgoing = vec![7; layout.message_bytes];
    let mut incoming = zmq::Message::new();
    let send = move |number: u64| {
        outgoing[..8].copy_from_slice(&((at as u64) << NUMBER_BITS | number).to_le_bytes());
        Ok(send(&outgoing)?)
    };
    let receive = move || {
        receive(&mut incoming)?;
        let header = u64::from_le_bytes(*incoming.first_chunk().context("a message is too short")?);
        let sender = (header >> NUMBER_BITS) as usize;
        let number = header % (1 << NUMBER_BITS);
        Ok(Received { sender, number, bytes: incoming.len() })
    };
    Endpoint { send: Box::new(send), receive: Box::new(receive), server: None }
}
