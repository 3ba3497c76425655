//! Tests that a link knows which kinds of envelopes the peer still lacks. Those kinds decide how
//! long an ending server waits.

use fastrand::Rng;

use super::*;
use crate::link::wire::slots;
use crate::tests::fixtures::{for_each_seed, pack, process};

fn ordinary() -> Envelope {
    Envelope::broadcast("order")
}

fn heartbeat() -> Envelope {
    ordinary().or_return()
}

fn reply() -> Envelope {
    ordinary().for_incarnation(Incarnation::of(process(PEER)))
}

#[derive(Debug, PartialEq, Eq)]
struct UnacknowledgedKinds {
    ordinary: bool,
    worth_any_wait: bool,
}

impl UnacknowledgedKinds {
    const HEARTBEATS: Self = Self { ordinary: false, worth_any_wait: false };
    const REPLIES: Self = Self { ordinary: false, worth_any_wait: true };
    const ORDINARY: Self = Self { ordinary: true, worth_any_wait: true };

    fn of(outgoing: &OutgoingLink) -> Self {
        Self {
            ordinary: outgoing.streams().has_unacknowledged_ordinary(),
            worth_any_wait: outgoing.streams().has_unacknowledged_worth_any_wait(),
        }
    }

    /// Finds the kinds by examining each envelope that the link would report as undelivered if it
    /// ended now.
    fn by_scanning(mut outgoing: OutgoingLink) -> Self {
        outgoing.cut_entered();
        let payloads: Vec<_> = outgoing.into_undelivered().map(|it| it.payload).collect();
        let deliveries = || payloads.iter().flat_map(slots).map(|slot| slot.delivery);
        Self {
            ordinary: deliveries().any(|delivery| !delivery.is_for_one_process()),
            worth_any_wait: deliveries().any(|delivery| !delivery.never_waits()),
        }
    }
}

/// Sends the batches, and lets `entered` envelopes of the first batch enter the peer's inbox.
/// Returns the kinds of envelopes that the peer still lacks.
fn lacks_after(entered: u32, batches: &[Payload]) -> UnacknowledgedKinds {
    let mut outgoing = connected();
    for batch in batches {
        outgoing.push(batch.clone(), MAILBOX, Some(process(PEER)), at(1));
    }
    sent(&mut outgoing, 1);
    outgoing.handle_status(&stopped(InboxState::Open, entered)).unwrap();
    UnacknowledgedKinds::of(&outgoing)
}

#[test]
fn the_slots_that_have_entered_the_inbox_are_skipped_only_in_the_oldest_batch() {
    let mixed = pack(&[ordinary(), heartbeat(), heartbeat()]);
    assert_eq!(
        lacks_after(2, &[mixed.clone(), pack(&[heartbeat()])]),
        UnacknowledgedKinds::HEARTBEATS
    );
    assert_eq!(lacks_after(2, &[mixed.clone(), mixed]), UnacknowledgedKinds::ORDINARY);
}

#[test]
fn a_restarted_peer_gets_no_reply_from_a_batch_that_has_partly_entered_its_old_inbox() {
    for first in [ordinary(), reply()] {
        let mut outgoing = connected();
        let batch = pack(&[first, reply(), ordinary()]);
        outgoing.push(batch, MAILBOX, Some(process(PEER)), at(1));
        assert_eq!(sent(&mut outgoing, 1), [1]);
        let mut first_has_entered = ack(2, 1);
        first_has_entered.received_ack.streams[MAILBOX].entered = Some(1);
        outgoing.handle_status(&first_has_entered).unwrap();

        outgoing.handle_status(&restarted(ack(3, 1))).unwrap();
        let resent = data_frames(&mut outgoing, 3).next().unwrap();
        let indexes: Vec<_> = slots(&resent.payload).map(|slot| slot.index).collect();
        assert_eq!(indexes, [2], "only the last envelope is for the new process");
        assert_eq!(dropped(&mut outgoing), [ReturnReason::Restarted]);
    }
}

/// While a server is ending, it checks in every turn which kinds of envelopes the peer still lacks.
/// Scanning the batches would be too slow, because the windows can hold millions of envelopes. This
/// test overwrites a batch's body, to show that the check does not read it.
#[test]
fn the_answers_do_not_need_the_bodies_of_the_batches() {
    let mixed = pack(&[ordinary(), reply(), heartbeat()]);
    let unreadable = [Payload { body: vec![0xff; mixed.len()].into(), ..mixed }];
    assert_eq!(lacks_after(0, &unreadable), UnacknowledgedKinds::ORDINARY);
    assert_eq!(lacks_after(1, &unreadable), UnacknowledgedKinds::REPLIES);
    assert_eq!(lacks_after(2, &unreadable), UnacknowledgedKinds::HEARTBEATS);
}

fn any_payload(rng: &mut Rng) -> Payload {
    let any_envelope = |rng: &mut Rng| {
        let envelope = rng.choice([ordinary(), reply(), heartbeat(), reply().or_return()]).unwrap();
        Envelope { msg: vec![0; rng.usize(..100)].into(), ..envelope }
    };
    if rng.u8(..4) == 0 {
        let Envelope { delivery, msg, .. } = any_envelope(rng);
        return Payload::single(fixtures::single(&msg).kind, delivery, msg);
    }
    let envelopes: Vec<_> = (0..rng.usize(1..5)).map(|_| any_envelope(rng)).collect();
    pack(&envelopes)
}

#[test]
fn the_answers_stay_exact_while_batches_are_acknowledged_cut_and_split() {
    for_each_seed(|rng| {
        let mut outgoing = connected();
        let mut status = ack(1, 1);
        for _ in 0..40 {
            let queue = &outgoing.streams[MAILBOX];
            let progress = &mut status.received_ack.streams[MAILBOX];
            match rng.u8(..10) {
                0..3 => outgoing.push(any_payload(rng), MAILBOX, status.incarnation, at(1)),
                3..5 if queue.awaits_ack() => {
                    let next = StreamPosition::start_of(queue.base().next());
                    *progress = StreamProgress::up_to(next);
                }
                5..8 => progress.entered = Some(rng.u32(..5)),
                8 => status.received_ack.inbox = InboxState::Closed,
                _ => {
                    let restarted = status.incarnation.map(|old| process(old.to_wire() + 1));
                    let max_message = rng.u32(50..=100);
                    status = PeerStatus { incarnation: restarted, max_message, ..ack(1, 1) };
                }
            }
            outgoing.handle_status(&status).unwrap();
            sent(&mut outgoing, 1);
            assert_eq!(
                UnacknowledgedKinds::of(&outgoing),
                UnacknowledgedKinds::by_scanning(outgoing.clone())
            );
        }
    });
}
