//! Raw libzmq, and libzmq behind two bare threads.

use std::sync::Arc;
use std::thread;

use anyhow::Result;
use crossbeam_channel::bounded;
use lab::servers::{ONE, Servers};
use parking_lot::Mutex;

use crate::endpoint::{Endpoint, Inbox, Layout, Received};
use crate::shared;

/// How many messages libzmq queues at each end. With its default of 1,000, it blocks more often.
const HIGH_WATER_MARK: i32 = 10_000;

/// How many messages fit into each channel of [`behind_threads`]. This is the default of the
/// library.
const CHANNEL_CAPACITY: usize = 4_096;

/// One socket that receives, and for a sender one more socket for each peer.
pub struct Sockets {
    pub listener: zmq::Socket,
    pub peers: Vec<zmq::Socket>,
}

impl Sockets {
    pub fn open(
        layout: Layout,
        servers: &Servers,
        at: usize,
        high_water_mark: i32,
    ) -> Result<Self> {
        let mut urls: Vec<_> = servers.urls.values().map(|url| format!("tcp://{url}")).collect();
        let context = zmq::Context::new();
        let listener = dealer(&context, high_water_mark)?;
        listener.bind(&urls.remove(at))?;
        let mut peers = Vec::new();
        if at < layout.senders {
            for url in &urls {
                let socket = dealer(&context, high_water_mark)?;
                socket.connect(url)?;
                peers.push(socket);
            }
        }
        Ok(Self { listener, peers })
    }
}

pub fn connect(layout: Layout, servers: &Servers) -> Result<Vec<Endpoint>> {
    (0..layout.servers).map(|at| start(layout, servers, at)).collect()
}

fn start(layout: Layout, servers: &Servers, at: usize) -> Result<Endpoint> {
    let Sockets { listener, mut peers } = Sockets::open(layout, servers, at, HIGH_WATER_MARK)?;
    let send = move |message| {
        for peer in &mut peers {
            shared::send(peer, message)?;
        }
        Ok(())
    };
    Ok(from_sockets(layout, at, send, move |message| listener.recv(message, 0)))
}

/// Connects two sockets that carry both directions. A server cannot send while it waits for a
/// message.
pub fn connect_pair(layout: Layout, servers: &Servers) -> Result<Vec<Endpoint>> {
    let url = format!("tcp://{}", servers.url(ONE));
    let open = || dealer(&zmq::Context::new(), HIGH_WATER_MARK);
    let sockets = [open()?, open()?];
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

/// Moves the sockets into an output thread and an input thread, which the application reaches
/// through channels.
///
/// The library has the same threads and channels. These threads do nothing but forward, so they
/// show what the design itself costs. The input thread runs until the process ends.
pub fn behind_threads(sockets: Endpoint) -> Endpoint {
    let Endpoint { outbox: socket_outbox, inbox: mut socket_inbox, .. } = sockets;

    let (outbox, outgoing) = bounded(CHANNEL_CAPACITY);
    thread::spawn(move || {
        let mut sink = socket_outbox.lock();
        for number in outgoing {
            sink.send(number).unwrap();
        }
    });

    let (incoming, inbox) = bounded(CHANNEL_CAPACITY);
    thread::spawn(move || {
        let forward_all = socket_inbox.expect(u64::MAX, move |it| incoming.send(it).unwrap());
        forward_all();
    });

    Endpoint {
        outbox: Arc::new(Mutex::new(move |number| Ok(outbox.send(number)?))),
        inbox: Inbox::blocking(move || Ok(inbox.recv()?)),
        server: None,
    }
}

fn dealer(context: &zmq::Context, high_water_mark: i32) -> Result<zmq::Socket> {
    let socket = context.socket(zmq::DEALER)?;
    socket.set_sndhwm(high_water_mark)?;
    socket.set_rcvhwm(high_water_mark)?;
    Ok(socket)
}

/// All messages share one buffer, which libzmq does not copy. The library has the same advantage.
fn from_sockets(
    layout: Layout,
    at: usize,
    mut send: impl FnMut(&'static [u8]) -> zmq::Result<()> + Send + 'static,
    receive: impl Fn(&mut zmq::Message) -> zmq::Result<()> + Send + 'static,
) -> Endpoint {
    let outgoing: &'static [u8] = layout.message_of(at).leak();
    let send = move |_number| Ok(send(outgoing)?);

    let mut incoming = zmq::Message::new();
    let receive = move || {
        receive(&mut incoming)?;
        Ok(Received::unnumbered(&incoming))
    };
    Endpoint { outbox: Arc::new(Mutex::new(send)), inbox: Inbox::blocking(receive), server: None }
}
