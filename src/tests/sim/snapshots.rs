//! Tests that a bulk transfer, such as that of a Raft snapshot, does not starve the small messages
//! beside it.
//!
//! The servers run without a [`World`](super::world::World), so that windows, frames and messages
//! have their real sizes.

use std::time::Duration;

use bytes::Bytes;

use super::host::Host;
use crate::id::Pid;
use crate::link::{LinkLimits, MIN_WINDOW};
use crate::message::Envelope;
use crate::tests::fixtures::{OWN, PEER, at, ms, options};
use crate::threads::shared::ServerOptions;
use crate::time::Time;

const CHUNK_BYTES: usize = 1 << 20;
const CHUNKS_PER_WINDOW: u32 = 8;

/// How long the receiver needs for a chunk.
const CHUNK_TIME: Duration = ms(20);

fn host(own: Pid, peer: Pid) -> Host {
    let limits = LinkLimits {
        window: CHUNKS_PER_WINDOW as usize * CHUNK_BYTES,
        min_window: MIN_WINDOW,
        max_message: CHUNK_BYTES as u32,
        ..LinkLimits::TEST
    };
    let options = ServerOptions {
        own,
        peers: vec![peer],
        limits,
        outbox_capacity: 4_096,
        inbox_capacity: 4_096,
        ..options()
    };
    Host::new(options, Time::START)
}

#[test]
fn small_messages_wait_only_for_the_chunks_that_are_already_in_the_inbox() {
    let mut sender = host(OWN, PEER);
    let mut receiver = host(PEER, OWN);
    let snapshots = sender.server.outbox_opener.open(PEER);
    let chunk = Envelope::to(PEER, Bytes::from(vec![0; CHUNK_BYTES]));

    let mut busy_until = Time::START;
    let mut chunks = 0;
    let mut newest_read = Time::START;
    for millis in 0..2_000 {
        let now = at(millis);
        while snapshots.try_send(chunk.clone()).is_ok() {}
        let small = Envelope::to(PEER, "alive").with_id(millis as i64);
        sender.server.mailbox.outbox.try_send(small).unwrap();
        sender.run(&receiver, now);
        receiver.run(&sender, now);

        while now >= busy_until {
            let Ok(envelope) = receiver.server.mailbox.inbox.try_recv() else { break };
            if envelope.msg.len() == CHUNK_BYTES {
                chunks += 1;
                busy_until = now + CHUNK_TIME;
            } else {
                newest_read = at(envelope.msg_id as u64);
            }
        }
        let lag = now - newest_read;
        assert!(lag <= CHUNK_TIME * CHUNKS_PER_WINDOW * 2, "{lag:?} at {now:?}");
    }
    assert!(chunks >= 90, "the receiver has waited for chunks, and got only {chunks}");
}
