//! The table of how long each ending waits for a peer.

use super::WaitPolicy::{Linger, NoWait, UntilDeparted, UntilLost, UntilStuck, WhileMoving};
use super::*;
use crate::id::Incarnation;
use crate::link::frame::{InboxState, StreamId};
use crate::link::{LinkLimits, PeerPresence, PeerStatus};
use crate::message::Envelope;
use crate::tests::fixtures::{PEER, at, ends, ms, pack, process};

const LINGER: Duration = ms(5_000);
const HEARTBEAT: Duration = ms(1_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    NeverHeard,
    /// The peer was never heard, and an attempt to connect has failed during the ending.
    NotRunning,
    Up,
    Down,
    ShuttingDown,
    Finished,
}

/// What the peer has not acknowledged.
#[derive(Clone, Copy, Debug)]
enum Lacks {
    Goodbye,
    Ordinary,
    Reply,
    Question,
    OrReturn,
}

fn status_of(peer: Peer) -> PeerStatus {
    let unknown = PeerStatus::awaited(at(0));
    let up = PeerStatus { incarnation: Some(process(8)), presence: PeerPresence::Up, ..unknown };
    let mut closed = up;
    closed.received_ack.inbox = InboxState::Closed;
    match peer {
        Peer::NeverHeard | Peer::NotRunning => unknown,
        Peer::Up => up,
        Peer::Down => PeerStatus { presence: PeerPresence::Down, ..up },
        Peer::ShuttingDown => PeerStatus { phase: ServerPhase::ShuttingDown, ..closed },
        Peer::Finished => PeerStatus { phase: ServerPhase::Finished, ..closed },
    }
}

fn closing_link(peer: Peer, lacks: Lacks, phase: ServerPhase) -> OutgoingLink {
    let mut link = OutgoingLink::new(ends(), LinkLimits::TEST, at(0));
    link.handle_status(&status_of(peer)).unwrap();
    let ordinary = Envelope::to(PEER, "hello");
    let bound = ordinary.clone().for_incarnation(Incarnation::of(process(8)));
    let mut push = |envelope, stream| link.push(pack(&[envelope]), stream, Some(process(8)), at(0));
    match lacks {
        Lacks::Goodbye => {}
        Lacks::Ordinary => push(ordinary, StreamId::of_outbox(0)),
        Lacks::Reply => push(bound, StreamId::MAILBOX),
        Lacks::Question => push(bound, StreamId::QUESTIONS),
        Lacks::OrReturn => push(ordinary.or_return(), StreamId::MAILBOX),
    }
    link.say_goodbye(phase);
    link
}

/// Checks how long each ending waits for a peer. `undrained` and `drained` are the expected waits
/// without and with a preceding drain. Each array lists the waits of `finish`, of a drop and of
/// `shutdown`, in this order.
#[track_caller]
fn check(peer: Peer, lacks: Lacks, undrained: [WaitPolicy; 3], drained: [WaitPolicy; 3]) {
    let wait_policy = |ending: Ending, has_drained| {
        let link = &closing_link(peer, lacks, ending.phase());
        let absence = AbsenceTimer { linger: LINGER, since: (peer == Peer::Down).then_some(at(0)) };
        let has_failed_to_connect = peer == Peer::NotRunning;
        let peer = AwaitedPeer { link, absence, departure: absence, has_failed_to_connect };
        let ending_timer = EndingTimer::start(ending, ending.phase(), LINGER, HEARTBEAT, at(0));
        EndingTimer { has_drained, ..ending_timer }.wait_policy(peer)
    };
    let [plain_finish, _, plain_shutdown] = undrained;
    assert_eq!(wait_policy(Ending::Leave, false), plain_finish);
    for (drain, expected) in [(false, undrained), (true, drained)] {
        let endings = [Ending::Finish, Ending::Drop, Ending::Shutdown];
        assert_eq!(
            endings.map(|ending| wait_policy(ending, drain)),
            expected,
            "{peer:?}, {drain:?}"
        );
        assert_eq!(wait_policy(Ending::Panic, drain), plain_shutdown, "{peer:?}, {drain:?}");
    }
}

#[test]
fn a_drain_replaces_the_waits_for_ordinary_messages() {
    for peer in [Peer::NeverHeard, Peer::NotRunning, Peer::Up, Peer::Down] {
        check(peer, Lacks::Ordinary, [UntilLost, UntilStuck, Linger], [UntilDeparted; 3]);
    }
    for peer in [Peer::ShuttingDown, Peer::Finished] {
        check(peer, Lacks::Ordinary, [UntilLost, NoWait, NoWait], [UntilDeparted; 3]);
    }
}

#[test]
fn no_ending_waits_for_a_stuck_peer_to_take_heartbeats() {
    check(
        Peer::Up,
        Lacks::OrReturn,
        [UntilStuck, UntilStuck, Linger],
        [UntilStuck, WhileMoving, WhileMoving],
    );
}

#[test]
fn only_finish_waits_without_a_limit_for_a_goodbye_and_questions_do_not_count() {
    let undrained = [UntilLost, UntilStuck, Linger];
    for lacks in [Lacks::Goodbye, Lacks::Question] {
        check(Peer::Up, lacks, undrained, [UntilLost, UntilStuck, UntilStuck]);
    }
}

#[test]
fn a_drained_server_waits_for_a_reply_for_as_long_as_its_peer_is_up() {
    check(Peer::Up, Lacks::Reply, [UntilLost, UntilStuck, Linger], [UntilLost; 3]);
    let drained = [UntilLost, WhileMoving, WhileMoving];
    check(Peer::Down, Lacks::Reply, [UntilLost, UntilStuck, Linger], drained);
}

#[test]
fn a_drain_does_not_change_the_wait_to_say_goodbye_to_a_peer_that_is_away() {
    for (peer, expected) in [
        (Peer::NeverHeard, [Linger; 3]),
        (Peer::NotRunning, [NoWait; 3]),
        (Peer::Down, [UntilLost, NoWait, NoWait]),
        (Peer::ShuttingDown, [UntilLost, NoWait, NoWait]),
        (Peer::Finished, [NoWait; 3]),
    ] {
        check(peer, Lacks::Goodbye, expected, expected);
    }
}

#[test]
fn each_wait_policy_ends_at_its_own_time() {
    let ending_timer =
        EndingTimer::start(Ending::Finish, ServerPhase::Finished, LINGER, HEARTBEAT, at(10_000));
    let last_progress = at(11_000);
    let link = &OutgoingLink::new(ends(), LinkLimits::TEST, last_progress);
    for (away_since, expected) in [
        (None, [Time::NEVER, Time::NEVER, at(16_000), at(15_000)]),
        (Some(at(8_000)), [at(15_000), at(13_000), at(13_000), at(13_000)]),
        (Some(at(12_000)), [at(17_000), at(17_000), at(16_000), at(15_000)]),
    ] {
        let absence = AbsenceTimer { linger: LINGER, since: away_since };
        let peer = AwaitedPeer { link, absence, departure: absence, has_failed_to_connect: false };
        let gives_up_at = |wait_policy| ending_timer.gives_up_at(peer, wait_policy);
        assert_eq!([UntilDeparted, UntilLost, UntilStuck, Linger].map(gives_up_at), expected);
        assert_eq!(gives_up_at(WhileMoving), at(12_000));
        assert_eq!(gives_up_at(NoWait), Time::START);
    }
}
