//! zenoh in peer mode over TCP. Each server is a session with one publisher and one subscriber.

use std::mem;
use std::sync::Arc;

use anyhow::{Error, Result};
use harness::try_poll;
use lab::servers::Servers;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use zenoh::bytes::ZBytes;
use zenoh::pubsub::Publisher;
use zenoh::qos::CongestionControl;
use zenoh::sample::{Locality, Sample};
use zenoh::{Config, Session, Wait};

use crate::endpoint::{Callback, Endpoint, Inbox, Layout, Outbox, Received};

const TOPIC: &str = "all";

/// How many batches of 64 KiB can wait for each link. This is zenoh's maximum, and its default
/// is 2.
const QUEUED_BATCHES: usize = 16;

/// zenoh recommends more than its default of 64 KiB for high throughput.
const RECEIVE_BUFFER_BYTES: usize = 2 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// The default: a thread of zenoh writes to the sockets, and packs messages into batches when a
    /// link is busy.
    Batching,
    /// The thread that publishes a message writes it to the socket. Messages must be smaller than
    /// 64 KiB.
    LowLatency,
}

pub fn connect(layout: Layout, servers: &Servers, transport: Transport) -> Result<Vec<Endpoint>> {
    let urls: Vec<_> = servers.urls.values().map(|url| format!("tcp/{url}")).collect();
    let mut sessions = Vec::new();
    let mut inboxes = Vec::new();
    for (at, url) in urls.iter().enumerate() {
        // A link carries both directions. Servers that only receive need no links to each other.
        let earlier_senders = &urls[..at.min(layout.senders)];
        let session = open(url, earlier_senders, transport).map_err(Error::from_boxed)?;
        inboxes.push(subscribe(&session, at).map_err(Error::from_boxed)?);
        sessions.push(session);
    }
    for session in &sessions[..layout.senders] {
        await_subscribers(session, layout)?;
    }
    let mut endpoints = Vec::new();
    for (at, inbox) in inboxes.into_iter().enumerate() {
        let outbox = publish(&sessions[at], layout.message_of(at))?;
        endpoints.push(Endpoint { outbox, inbox, server: None });
    }
    // Dropping a session would close it. The process ends after its turn anyway.
    mem::forget(sessions);
    Ok(endpoints)
}

fn open(url: &str, peers: &[String], transport: Transport) -> zenoh::Result<Session> {
    let config = json!({
        "mode": "peer",
        "listen": { "endpoints": [url] },
        "connect": { "endpoints": peers },
        "scouting": { "delay": 0, "multicast": { "enabled": false }, "gossip": { "enabled": false } },
        "transport": {
            // Priorities (`qos`) are of no use with one topic, and the low-latency transport does
            // not allow them.
            "unicast": { "lowlatency": transport == Transport::LowLatency, "qos": { "enabled": false } },
            "link": {
                "tx": { "queue": { "size": { "data": QUEUED_BATCHES } } },
                "rx": { "buffer_size": RECEIVE_BUFFER_BYTES },
            },
        },
    });
    zenoh::open(Config::from_json5(&config.to_string())?).wait()
}

/// Subscribes with a callback, which is faster than zenoh's channels.
fn subscribe(session: &Session, at: usize) -> zenoh::Result<Inbox> {
    let callback = Callback::default();
    let inbox = Inbox::Callback(callback.clone());
    let on_sample = move |sample| callback.call(describe(&sample));
    session.declare_subscriber(TOPIC).callback(on_sample).background().wait()?;
    session.declare_subscriber(marker_of(at)).callback(drop).background().wait()?;
    Ok(inbox)
}

/// Leaves a large message in the fragments in which it arrived, because joining them would copy it.
fn describe(sample: &Sample) -> Received {
    let first = sample.payload().slices().next().expect("no message is empty");
    Received { bytes: sample.payload().len(), ..Received::unnumbered(first) }
}

/// Waits until the session knows the subscribers of all servers, because zenoh sends nothing to
/// unknown ones.
///
/// A publisher only tells whether it has any subscriber. So each server also subscribes to a marker
/// of its own, after it has subscribed to the messages.
fn await_subscribers(session: &Session, layout: Layout) -> Result<()> {
    for at in 0..layout.servers {
        let marker = session.declare_publisher(marker_of(at)).wait().map_err(Error::from_boxed)?;
        try_poll("a subscriber", || has_subscriber(&marker), |found| *found)?;
    }
    Ok(())
}

fn marker_of(server: usize) -> String {
    format!("ready/{server}")
}

fn has_subscriber(publisher: &Publisher<'_>) -> Result<bool> {
    let status = publisher.matching_status().wait().map_err(Error::from_boxed)?;
    Ok(status.matching())
}

/// Publishers are reliable by default. This one also blocks when a queue is full, instead of
/// dropping the message.
fn publish(session: &Session, message: Vec<u8>) -> Result<Outbox> {
    let publisher = session
        .declare_publisher(TOPIC)
        .allowed_destination(Locality::Remote)
        .congestion_control(CongestionControl::Block)
        .wait()
        .map_err(Error::from_boxed)?;
    // A clone shares the buffer.
    let message = ZBytes::from(message);
    let send = move |_number| publisher.put(message.clone()).wait().map_err(Error::from_boxed);
    Ok(Arc::new(Mutex::new(send)))
}
