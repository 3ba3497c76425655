//! An outbox that also limits the bytes in it.
//!
//! The library limits only the number of envelopes. A capacity that is low enough for long lines
//! would slow down short ones.

use std::collections::VecDeque;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{SendError, Sender};
use raft_cluster::Envelope;

/// The outbox is full while its envelopes take at least this many bytes.
const MAX_BYTES: usize = 16 << 20;

/// How often a blocked `send` checks the outbox. It must poll, because a channel wakes its sender
/// only for a free slot. The server has `MAX_BYTES` to send meanwhile, so it does not run dry.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub struct Outbox {
    channel: Sender<Envelope>,
    /// The sizes of the envelopes that may still be in the channel, oldest first.
    sizes: VecDeque<usize>,
    /// The sum of `sizes`.
    bytes: usize,
}

impl Outbox {
    /// Wraps an outbox to which no other thread sends from now on.
    pub fn new(channel: Sender<Envelope>) -> Self {
        Self { channel, sizes: VecDeque::new(), bytes: 0 }
    }

    /// Queues an envelope. Blocks while the outbox is full, in bytes or in envelopes.
    pub fn send(&mut self, envelope: Envelope) -> Result<(), SendError<Envelope>> {
        while self.is_full() {
            thread::sleep(POLL_INTERVAL);
        }
        let size = size_of::<Envelope>() + envelope.msg.len();
        self.channel.send(envelope)?;
        self.sizes.push_back(size);
        self.bytes += size;
        Ok(())
    }

    fn is_full(&mut self) -> bool {
        // `bytes` is an upper bound, so most short lines need not look at the channel.
        if self.bytes >= MAX_BYTES {
            let taken = self.sizes.len().saturating_sub(self.channel.len());
            self.bytes -= self.sizes.drain(..taken).sum::<usize>();
        }
        self.bytes >= MAX_BYTES
    }
}

#[test]
fn long_lines_fill_the_outbox_until_the_server_takes_one() {
    let (sender, server) = crossbeam_channel::bounded(4_096);
    let mut outbox = Outbox::new(sender);
    for _ in 0..4_000 {
        outbox.send(Envelope::broadcast("short")).unwrap();
    }
    assert_eq!(server.try_iter().count(), 4_000);

    for _ in 0..4 {
        assert!(!outbox.is_full());
        outbox.send(Envelope::broadcast(vec![0; MAX_BYTES / 4])).unwrap();
    }
    assert!(outbox.is_full());
    server.recv().unwrap();
    assert!(!outbox.is_full());
}
