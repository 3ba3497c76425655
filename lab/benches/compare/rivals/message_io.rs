//! message-io over TCP, through its module `network`.
//!
//! The usual API, `node`, adds a thread and a lock. Without it, the application's threads write to
//! the sockets and poll them, so no message passes from one thread to another.
//!
//! `Transport::FramedTcp` writes the length of a message and its bytes with two system calls.
//! `Transport::Tcp` needs one, which makes it up to twice as fast. It delivers a stream of bytes,
//! so this module cuts that into messages.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use lab::servers::Servers;
use message_io::network::{
    self, Endpoint as Connection, NetEvent, NetworkController, NetworkProcessor, SendStatus,
    Transport,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::endpoint::{Endpoint, Inbox, Layout, Received};

/// message-io cannot turn off Nagle's algorithm, so a small message waits until TCP has
/// acknowledged the previous one. How soon that happens depends on whether the connection also
/// carries messages back.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connections {
    /// Each sender has a connection of its own to each peer.
    OneWay,
    /// Two servers share one connection.
    TwoWay,
}

struct Node {
    controller: NetworkController,
    processor: NetworkProcessor,
    /// The connections on which this server sends.
    peers: Vec<Connection>,
}

pub fn connect(
    layout: Layout,
    servers: &Servers,
    connections: Connections,
) -> Result<Vec<Endpoint>> {
    let urls: Vec<_> = servers.urls.values().map(String::as_str).collect();
    let mut nodes = urls.iter().map(|url| Node::listen(url)).collect::<Result<Vec<_>>>()?;
    let is_two_way = connections == Connections::TwoWay;
    for from in 0..layout.senders {
        for (to, url) in urls.iter().enumerate() {
            if to == from || (is_two_way && to < from) {
                continue;
            }
            nodes[from].controller.connect(Transport::Tcp, *url)?;
            let outgoing = nodes[from].await_connection();
            let accepted = nodes[to].await_connection();
            nodes[from].peers.push(outgoing);
            if is_two_way {
                nodes[to].peers.push(accepted);
            }
        }
    }
    let endpoint = |(at, node): (usize, Node)| node.into_endpoint(layout, at);
    Ok(nodes.into_iter().enumerate().map(endpoint).collect())
}

impl Node {
    fn listen(url: &str) -> Result<Self> {
        let (controller, processor) = network::split();
        controller.listen(Transport::Tcp, url)?;
        Ok(Self { controller, processor, peers: Vec::new() })
    }

    fn await_connection(&mut self) -> Connection {
        let mut established = None;
        loop {
            self.processor.process_poll_event(None, |event| match event {
                NetEvent::Connected(connection, true) | NetEvent::Accepted(connection, _) => {
                    established = Some(connection);
                }
                event => panic!("unexpected {event:?}"),
            });
            if let Some(connection) = established {
                return connection;
            }
        }
    }

    fn into_endpoint(self, layout: Layout, at: usize) -> Endpoint {
        let Self { controller, mut processor, peers } = self;
        let message = layout.message_of(at);
        let send = move |_number| {
            for &peer in &peers {
                let status = controller.send(peer, &message);
                ensure!(status == SendStatus::Sent, "message-io cannot send: {status:?}");
            }
            Ok(())
        };

        let mut partial_messages = HashMap::<Connection, Vec<u8>>::new();
        let poll = move |handle: &mut dyn FnMut(Received)| {
            processor.process_poll_event(None, |event| match event {
                NetEvent::Message(connection, bytes) => {
                    let partial = partial_messages.entry(connection).or_default();
                    cut(bytes, layout.message_bytes, partial, handle);
                }
                event => panic!("unexpected {event:?}"),
            });
            Ok(())
        };
        let inbox = Inbox::Polled(Box::new(poll));
        Endpoint { outbox: Arc::new(Mutex::new(send)), inbox, server: None }
    }
}

/// Cuts the next bytes of a stream into messages. Only a message that spans several reads is
/// copied, into `partial`.
fn cut(
    mut bytes: &[u8],
    message_bytes: usize,
    partial: &mut Vec<u8>,
    handle: &mut dyn FnMut(Received),
) {
    while let Some((end, rest)) = bytes.split_at_checked(message_bytes - partial.len()) {
        if partial.is_empty() {
            handle(Received::unnumbered(end));
        } else {
            partial.extend_from_slice(end);
            handle(Received::unnumbered(partial));
            partial.clear();
        }
        bytes = rest;
    }
    partial.extend_from_slice(bytes);
}
