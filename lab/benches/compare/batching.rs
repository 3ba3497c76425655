//! Raw libzmq in an application that packs many messages into one frame.
//!
//! Each message is preceded by its length, in two bytes. All peers share one frame.

use std::mem;
use std::sync::Arc;

use anyhow::{Context, Result};
use lab::servers::Servers;
use parking_lot::Mutex;

use crate::endpoint::{Endpoint, Inbox, Layout, Received, Sink};
use crate::libzmq::Sockets;
use crate::shared;

/// A larger message would gain nothing, so it has no turn with this contender.
pub const MAX_MESSAGE_BYTES: usize = 1 << 10;

const BATCH_BYTES: usize = 64 << 10;

/// How many batches libzmq queues at each end. A longer queue would only leave the CPU's cache.
const HIGH_WATER_MARK: i32 = 32;

struct Batcher {
    peers: Vec<zmq::Socket>,
    message: Vec<u8>,
    batch: Vec<u8>,
}

impl Sink for Batcher {
    fn send(&mut self, _number: u64) -> Result<()> {
        let length = u16::try_from(self.message.len())?.to_le_bytes();
        if self.batch.len() + length.len() + self.message.len() > BATCH_BYTES {
            self.flush()?;
        }
        self.batch.extend_from_slice(&length);
        self.batch.extend_from_slice(&self.message);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let batch = mem::replace(&mut self.batch, Vec::with_capacity(BATCH_BYTES));
        let batch = Arc::new(batch);
        for peer in &mut self.peers {
            shared::send_counted(peer, Arc::clone(&batch))?;
        }
        Ok(())
    }
}

pub fn connect(layout: Layout, servers: &Servers) -> Result<Vec<Endpoint>> {
    (0..layout.servers).map(|at| start(layout, servers, at)).collect()
}

fn start(layout: Layout, servers: &Servers, at: usize) -> Result<Endpoint> {
    let Sockets { listener, peers } = Sockets::open(layout, servers, at, HIGH_WATER_MARK)?;
    let batcher = Batcher { peers, message: layout.message_of(at), batch: Vec::new() };

    let mut frame = zmq::Message::new();
    let poll = move |handle: &mut dyn FnMut(Received)| {
        listener.recv(&mut frame, 0)?;
        let mut batch = &*frame;
        while let Some((length, rest)) = batch.split_first_chunk() {
            let length = u16::from_le_bytes(*length).into();
            let (message, rest) = rest.split_at_checked(length).context("a batch is cut off")?;
            handle(Received::unnumbered(message));
            batch = rest;
        }
        Ok(())
    };
    let inbox = Inbox::Polled(Box::new(poll));
    Ok(Endpoint { outbox: Arc::new(Mutex::new(batcher)), inbox, server: None })
}
