//! The output thread alone, turn by turn.

use super::packer::MAX_BATCH;
use super::*;
use crate::event::Reason;
use crate::fixtures::{PEER, assemble, at, pack, plan};
use crate::id::Pid;
use crate::link::frame::StreamId;
use crate::link::wire::ENVELOPE_OVERHEAD;
use crate::link::{Capacity, Limits};
use crate::message::Envelope;
use crate::server::assembly::ServerParts;
use crate::threads::shared::Plan;
use crate::transport::memory::Departures;

const HEARTBEAT: Duration = Duration::from_secs(1);

/// Creates a server with one peer and an outbox for this many envelopes. Also returns the frames
/// that it sends.
fn server(outbox_capacity: usize) -> (ServerParts, Departures) {
    let limits = Limits { window: 2 << 20, max_message: 1 << 20, ..Limits::TEST };
    let plan = Plan { limits, outbox_capacity, ..plan() };
    let (parts, departures, _) = assemble(plan, crossbeam_channel::unbounded(), at(0));
    (parts, departures)
}

/// Otherwise an application that sends without pause could keep the thread from all other work.
#[test]
fn a_turn_is_bounded_even_if_no_envelope_has_a_valid_recipient() {
    let envelopes = 2 * MAX_BATCH / ENVELOPE_OVERHEAD;
    let (mut server, _departures) = server(envelopes);
    let outbox = &server.mailbox.outbox;
    while outbox.try_send(Envelope::to(Pid::new(3), "")).is_ok() {}
    server.output.turn(HEARTBEAT);
    assert!((1..envelopes).contains(&outbox.len()), "{} are left", outbox.len());
}

/// The messages share their memory here. Those of an application do not.
#[test]
fn much_memory_in_the_outboxes_is_reported_once() {
    let (mut server, _departures) = server(1_000);
    let message = bytes::Bytes::from(vec![0; 1 << 20]);
    let mut events = |messages: usize| -> Vec<_> {
        for _ in 0..messages {
            server.mailbox.outbox.try_send(Envelope::to(PEER, message.clone())).unwrap();
        }
        for _ in 0..10 {
            server.output.turn(HEARTBEAT);
        }
        server.events.try_iter().map(|event| event.to_string()).collect()
    };
    assert_eq!(events(100), [""; 0]);
    let [event] = &events(100)[..] else { panic!("not one event") };
    assert!(event.starts_with("about 19") && event.contains("MiB"), "{event}");
    assert_eq!(events(100), [""; 0]);
}

/// Sends this many empty messages to a server, and lets the thread take them.
fn flood(server: &mut ServerParts, to: Pid, messages: usize) {
    for _ in 0..messages {
        server.mailbox.outbox.try_send(Envelope::to(to, "")).unwrap();
    }
    while server.output.turn(HEARTBEAT) == Next::Again {}
}

#[test]
fn tiny_returned_messages_get_more_space_only_if_the_application_reads() {
    let (mut server, _departures) = server(300_000);
    flood(&mut server, Pid::new(3), 300_000);
    assert_eq!(server.events.try_iter().count(), 250_000);
    flood(&mut server, Pid::new(3), 300_000);
    assert_eq!(server.events.len(), 300_000);
    assert_eq!(server.shared.counters.snapshot(HEARTBEAT).events_missed, 50_000);
}

#[test]
fn all_tiny_messages_of_a_window_return() {
    let (mut server, _departures) = server(300_000);
    flood(&mut server, PEER, 300_000);
    let dispatcher = &mut server.output.dispatcher;
    let peer = dispatcher.peers_mut().take_all().next().unwrap();
    peer.retire(HEARTBEAT, dispatcher.events());
    assert_eq!(server.events.len(), 300_000);
}

#[test]
fn an_envelope_that_must_not_wait_is_returned_if_the_peer_is_down() {
    let (mut server, _departures) = server(1);
    let peer = &mut server.output.dispatcher.peers_mut()[0];
    let batch = pack(&[Envelope::to(PEER, "now or never").or_return()]);
    peer.push(batch, StreamId::MAILBOX, None, Capacity::Wait, at(0));
    let reasons = std::iter::from_fn(|| peer.link.poll_dropped()).map(|returned| returned.reason);
    assert_eq!(reasons.collect::<Vec<_>>(), [Reason::PeerDown]);
}

#[test]
fn pauses_of_this_process_do_not_count_as_blocked_time() {
    let (mut server, _departures) = server(1);
    let peer = &mut server.output.dispatcher.peers_mut()[0];
    peer.note_stall(true, at(10));
    peer.handle_pause(at(60_000), at(60_000));
    peer.publish(at(60_030));
    assert_eq!(server.shared.counters.snapshot(at(60_030)).peers[0].blocked, at(20));
}
