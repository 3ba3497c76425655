//! One peer alone, as the output thread sees it.

use super::*;
use crate::link::Limits;
use crate::link::frame::ClusterId;
use crate::link::wire::Batch;
use crate::threads::counters::Counters;
use crate::threads::events::EventChannel;
use crate::transport::memory::MemoryOutlet;

const PEER: Pid = Pid::new(2);

fn at(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Creates a peer that was never heard. Also returns the counters.
fn peer() -> (PeerSender, Arc<Counters>) {
    let ends = Ends {
        cluster: ClusterId::new(None),
        own: Pid::new(1),
        peer: PEER,
        incarnation: Incarnation::from_wire(7).unwrap(),
    };
    let limits = Limits { window: 1_000, min_backlog: 1_000, ..Limits::TEST };
    let counters = Arc::new(Counters::new(&[PEER]));
    let (channel, _events) = EventChannel::new(Arc::clone(&counters));
    let (outlet, _departures) = MemoryOutlet::new();
    let peer = PeerSender::new(
        Outgoing::new(ends, limits, at(0)),
        Connector::new(Box::new(outlet), &limits, 7, at(0)),
        channel.standings(),
        Questions::new(&[PEER]),
        counters.of(PEER).unwrap(),
        at(1_000),
    );
    (peer, counters)
}

#[test]
fn an_envelope_that_must_not_wait_is_returned_if_the_peer_is_down() {
    let (mut peer, _) = peer();
    let mut batch = Batch::default();
    batch.push(&Envelope::to(PEER, "now or never").or_return());
    peer.push(batch.take(), StreamId::MAILBOX, None, Room::Wait, at(0));
    let reasons = std::iter::from_fn(|| peer.link.poll_dropped()).map(|given_up| given_up.reason);
    assert_eq!(reasons.collect::<Vec<_>>(), [Reason::PeerDown]);
}

#[test]
fn pauses_of_this_process_do_not_count_as_blocked_time() {
    let (mut peer, counters) = peer();
    peer.note_stall(true, at(10));
    peer.handle_pause(at(60_000), at(60_000));
    peer.publish(at(60_030));
    assert_eq!(counters.snapshot(at(60_030)).peers[0].blocked, at(20));
}
