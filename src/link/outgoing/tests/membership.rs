//! Peers that are removed from the cluster and added again.

use super::*;

#[test]
fn removed_peer_gets_a_goodbye_and_its_envelopes_return() {
    let mut outgoing = connected();
    outgoing.push(pair(), MAILBOX, None, at(0));
    assert_eq!(sent(&mut outgoing, 2), [1]);
    outgoing.push(pair(), MAILBOX, None, at(0));
    let frames = outgoing.retire(at(3));
    let [goodbye, final_frame] = &frames[..] else { panic!("{frames:?}") };
    assert_eq!(&goodbye.payload, &Payload::GOODBYE);
    assert_eq!(goodbye.header.base.to_wire(), 3);
    assert_eq!(goodbye.header.position.sequence.to_wire(), 3);
    assert_eq!(final_frame.payload, Payload::HEARTBEAT);
    assert_eq!(final_frame.header.acknowledgement.inbox, InboxState::Removed);
    assert!(final_frame.header.settled, "the peer must not wait for this server");
    assert_eq!(dropped(&mut outgoing), [ReturnReason::Removed; 2]);
    let stats = outgoing.stats(at(4));
    assert_eq!(stats.accepted, 4);
    assert_eq!(stats.returned.removed, 4);
    assert_eq!(stats.queued, 0);
    assert_eq!(stats.in_flight, 0);
}

#[test]
fn silent_peer_is_removed_without_a_frame() {
    let mut outgoing = outgoing();
    outgoing.push(pair(), MAILBOX, None, at(0));
    assert!(outgoing.retire(at(1)).is_empty());
    assert_eq!(dropped(&mut outgoing), [ReturnReason::Removed]);
}

/// The link to a removed peer is kept for ever, in case the peer is added again. Any memory that
/// its queues kept would therefore never be freed.
#[test]
fn removed_peer_keeps_no_memory_for_the_payloads_that_waited() {
    let mut outgoing = outgoing();
    for _ in 0..1_000 {
        outgoing.push(pair(), MAILBOX, None, at(0));
    }
    outgoing.retire(at(1));
    assert_eq!(dropped(&mut outgoing).len(), 1_000);
    assert_eq!(outgoing.streams[MAILBOX].allocated_slots(), 0);
}

#[test]
fn peer_that_is_added_again_is_not_told_that_a_finished_server_is_back() {
    let mut outgoing = connected();
    outgoing.say_goodbye(ServerPhase::Finished);
    outgoing.retire(at(3));
    outgoing.revive(at(10));
    let header = outgoing.poll_transmit(at(11)).unwrap().header;
    assert_eq!((header.phase, header.resumed), (ServerPhase::Finished, false));
}

#[test]
fn peer_that_is_added_again_continues_after_the_goodbye() {
    let mut outgoing = connected();
    outgoing.push(pair(), MAILBOX, None, at(0));
    sent(&mut outgoing, 2);
    outgoing.retire(at(3));
    dropped(&mut outgoing);
    outgoing.revive(at(10_000));
    assert_eq!(outgoing.stats(at(10_000)).accepted, 0, "the counters start again");
    assert!(outgoing.peer.is_reachable(at(14_999)), "the peer timeout starts again");
    let frame = outgoing.poll_transmit(at(10_001)).unwrap();
    assert!(frame.header.resumed && frame.payload == Payload::HEARTBEAT);
    outgoing.push(pair(), MAILBOX, None, at(0));
    assert_eq!(sent(&mut outgoing, 10_002), [0; 0], "the peer is not heard yet");
    // The link has dropped payload 1 and the goodbye, which was payload 2. The heartbeat above told
    // the peer to skip both, so it now expects payload 3.
    outgoing.handle_status(&ack(10_003, 3)).unwrap();
    assert_eq!(sent(&mut outgoing, 10_004), [3]);
    outgoing.say_goodbye(ServerPhase::Finished);
    outgoing.handle_status(&ack(10_005, 4)).unwrap();
    let goodbye = outgoing.poll_transmit(at(10_005)).unwrap();
    assert!(!goodbye.header.resumed && goodbye.payload == Payload::GOODBYE);
}

/// Removing a peer sends it a goodbye. After the peer is added again, only a frame of the mailbox's
/// stream can cancel that goodbye. The frame may be lost, so the link must repeat it even while
/// another stream is busy.
#[test]
fn traffic_in_another_stream_does_not_hide_that_a_peer_was_added_again() {
    let mut outgoing = connected();
    outgoing.retire(at(1));
    outgoing.revive(at(2));
    let mut announced_at = Vec::new();
    for millis in (100..=2_100).step_by(100) {
        let mut status = ack(millis, 1);
        status.received_ack.streams[OTHER] = StreamProgress::up_to(outgoing.streams[OTHER].next());
        outgoing.handle_status(&status).unwrap();
        outgoing.push(pair(), OTHER, None, at(millis));
        while let Some(Frame { header, .. }) = outgoing.poll_transmit(at(millis)) {
            if header.resumed && header.stream == MAILBOX {
                announced_at.push(millis);
            }
        }
    }
    assert_eq!(announced_at, [100, 1_100, 2_100]);
}

/// This server finishes, removes the peer, adds it again, and removes it a second time. The goodbye
/// of the second removal must still carry the phase `Finished`. The peer has already seen that
/// phase, so it would ignore a goodbye with the earlier phase `Running` as outdated.
#[test]
fn phase_does_not_go_back_when_a_peer_is_added_again() {
    let mut outgoing = connected();
    outgoing.say_goodbye(ServerPhase::Finished);
    outgoing.retire(at(1));
    outgoing.revive(at(2));
    outgoing.handle_status(&ack(3, 1)).unwrap();
    let frames = outgoing.retire(at(4));
    let [goodbye, _final_frame] = &frames[..] else { panic!("{frames:?}") };
    assert_eq!(goodbye.payload, Payload::GOODBYE);
    assert_eq!(goodbye.header.phase, ServerPhase::Finished);
}

/// Both servers remove each other, add each other again, and only then receive the last frames.
#[test]
fn only_a_resumed_link_keeps_sending_heartbeats_to_a_peer_that_removed_this_server() {
    let mut outgoing = connected();
    outgoing.handle_status(&stopped(InboxState::Removed, 0)).unwrap();
    assert!(outgoing.poll_transmit(at(10_000)).is_none());

    outgoing.retire(at(10_000));
    outgoing.revive(at(10_001));
    outgoing.handle_status(&stopped(InboxState::Removed, 0)).unwrap();
    assert!(!outgoing.is_dormant());
    assert_eq!(outgoing.poll_transmit(at(20_000)).unwrap().payload, Payload::HEARTBEAT);
}
