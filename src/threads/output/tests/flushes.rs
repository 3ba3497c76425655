//! Tests flushes in states that are too brief to test reliably with a whole cluster.

use std::thread;

use harness::within_bound;

use super::*;
use crate::link::OnOutage;
use crate::link::frame::SequenceNumber;
use crate::threads::channels::flush::FlushError;

const THIRD: Pid = Pid::new(3);

/// Creates a server with two peers that are up, and that acknowledge nothing by themselves.
fn server_with_two_peers() -> ServerParts {
    let limits = LinkLimits { on_outage: OnOutage::Wait, ..LinkLimits::TEST };
    let options =
        ServerOptions { peers: vec![PEER, THIRD], limits, outbox_capacity: 100, ..options() };
    let (mut server, _departures, _) = assemble(options, crossbeam_channel::unbounded(), at(0));
    for peer in [PEER, THIRD] {
        tell(&mut server, PeerFeedback { peer, ..feedback_of(8, PeerPresence::Up) });
    }
    server
}

fn run(server: &mut ServerParts) {
    while server.output.turn(NOW) == OutputStep::Again {}
}

fn tell(server: &mut ServerParts, feedback: PeerFeedback) {
    server.output.dispatcher.handle_feedback(&feedback);
    run(server);
}

/// Returns the feedback that the peer is up, and has received this many payloads of a stream.
fn acknowledgement(peer: Pid, stream: StreamId, payloads: usize) -> PeerFeedback {
    let mut status = feedback_of(8, PeerPresence::Up).status;
    status.received_ack.of = Some(process(7));
    let next = StreamPosition::start_of(SequenceNumber::FIRST.plus(payloads));
    status.received_ack.streams[stream] = StreamProgress::up_to(next);
    PeerFeedback { peer, status }
}

/// Blocks `outbox` by sending more than the send window holds.
fn block(server: &mut ServerParts, outbox: &Sender<Envelope>, envelope: &Envelope) {
    for _ in 0..20 {
        outbox.send(Envelope { msg: vec![0; 1_000].into(), ..envelope.clone() }).unwrap();
    }
    run(server);
    assert_eq!(server.output.blocked(NOW).len(), 1);
}

#[test]
fn the_blocked_outbox_of_another_peer_does_not_hold_up_a_flush() {
    let mut server = server_with_two_peers();
    let outbox = server.outbox_opener.open(THIRD);
    block(&mut server, &outbox, &Envelope::to(THIRD, ""));
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    assert_eq!(flush.poll(), Some(Ok(())));
}

#[test]
fn a_timeout_names_a_slow_third_peer_even_if_that_peer_has_just_made_space() {
    let mut server = server_with_two_peers();
    let outbox = server.mailbox.outbox.clone();
    block(&mut server, &outbox, &Envelope::to(THIRD, ""));
    let flush = server.flusher.begin(PEER, ms(100));
    run(&mut server);

    server.output.dispatcher.handle_feedback(&acknowledgement(THIRD, StreamId::MAILBOX, 3));
    server.output.turn(NOW + ms(100));
    assert!(server.output.blocked(NOW + ms(100)).is_empty());
    let Some(Err(FlushError::TimedOut { blocked_by, .. })) = flush.poll() else {
        panic!("the flush has not timed out");
    };
    assert_eq!(blocked_by, Some(THIRD));
}

#[test]
fn a_timeout_does_not_name_a_third_peer_once_the_messages_have_left_the_outbox() {
    let mut server = server_with_two_peers();
    let outbox = server.mailbox.outbox.clone();
    block(&mut server, &outbox, &Envelope::to(THIRD, ""));
    outbox.send(Envelope::to(PEER, "order")).unwrap();
    let flush = server.flusher.begin(PEER, ms(100));
    run(&mut server);

    let mut payloads = 0;
    while !server.output.blocked(NOW).is_empty() {
        payloads += 1;
        tell(&mut server, acknowledgement(THIRD, StreamId::MAILBOX, payloads));
    }
    assert!(server.output.link().streams().has_unacknowledged_ordinary());
    server.output.turn(NOW + ms(100));
    let Some(Err(FlushError::TimedOut { blocked_by, .. })) = flush.poll() else {
        panic!("the flush has not timed out");
    };
    assert_eq!(blocked_by, None);
}

/// A flush's timeout starts only when the output thread takes the request, which a busy thread does
/// late. The caller of `flush` must therefore wait longer than the timeout. Otherwise it would miss
/// the thread's error, which names the peer that blocks the flush.
#[test]
fn a_busy_output_thread_names_the_cause_of_a_timeout_before_the_caller_gives_up() {
    let mut server = server_with_two_peers();
    let outbox = server.mailbox.outbox.clone();
    block(&mut server, &outbox, &Envelope::to(THIRD, ""));
    let flush = server.flusher.begin(PEER, ms(100));
    server.output.turn(NOW + ms(50));

    server.output.turn(NOW + flush.max_wait);
    let Some(Err(FlushError::TimedOut { blocked_by, .. })) = flush.poll() else {
        panic!("the caller gives up without a cause");
    };
    assert_eq!(blocked_by, Some(THIRD));
}

/// Opens an outbox to `PEER`, like those that an `Asker` uses. `stream` selects whether it carries
/// questions or answers.
fn open_for_askers(server: &mut ServerParts, stream: StreamId) -> Sender<Envelope> {
    let (outbox, end) = crossbeam_channel::unbounded();
    server.output.intake.add(OutboxReceiver::new(end, Some(PEER), stream));
    outbox
}

#[test]
fn a_flush_ignores_questions_in_their_outbox_and_in_their_stream() {
    let mut server = server_with_two_peers();
    let questions = open_for_askers(&mut server, StreamId::QUESTIONS);
    block(&mut server, &questions, &reply_of(Bytes::new()));
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    assert_eq!(flush.poll(), Some(Ok(())));
}

#[test]
fn a_flush_waits_for_an_answer_that_is_still_in_its_outbox() {
    let mut server = server_with_two_peers();
    let answers = open_for_askers(&mut server, StreamId::ANSWERS);
    answers.send(reply_of("answer".into())).unwrap();
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    assert_eq!(flush.poll(), None);

    tell(&mut server, acknowledgement(PEER, StreamId::ANSWERS, 1));
    assert_eq!(flush.poll(), Some(Ok(())));
}

#[test]
fn answers_that_block_their_outbox_hold_up_a_flush_only_while_their_peer_is_up() {
    let mut server = server_with_two_peers();
    let answers = open_for_askers(&mut server, StreamId::ANSWERS);
    block(&mut server, &answers, &reply_of(Bytes::new()));
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    assert_eq!(flush.poll(), None);

    tell(&mut server, feedback_of(8, PeerPresence::Down));
    assert_eq!(server.output.blocked(NOW).len(), 1);
    assert_eq!(flush.poll(), Some(Ok(())));
}

#[test]
fn a_flush_does_not_wait_for_the_empty_payloads_that_returned_replies_leave_behind() {
    let mut server = server_with_two_peers();
    for _ in 0..3 {
        server.mailbox.outbox.send(reply_of("reply".into())).unwrap();
        run(&mut server);
    }
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    server.mailbox.outbox.send(Envelope::to(PEER, "later")).unwrap();
    run(&mut server);
    assert_eq!(flush.poll(), None);

    tell(&mut server, feedback_of(9, PeerPresence::Up));
    assert_eq!(returned_messages(&server).len(), 3);
    assert_eq!(flush.poll(), Some(Ok(())));
}

#[test]
fn a_flush_waits_for_a_reply_although_the_payload_behind_it_has_become_empty() {
    let (mut server, _departures) = server(10);
    let replies = server.outbox_opener.open(PEER);
    for bytes in [10, 500] {
        replies.send(reply_of(vec![0; bytes].into())).unwrap();
        run(&mut server);
    }
    // Send an ordinary message too, so that the flush is still waiting when the peer comes up below
    // and announces its maximum message size.
    server.mailbox.outbox.send(Envelope::to(PEER, "order")).unwrap();
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);

    for mut feedback in
        [feedback_of(8, PeerPresence::Up), acknowledgement(PEER, StreamId::MAILBOX, 1)]
    {
        feedback.status.max_message = 100;
        tell(&mut server, feedback);
    }
    assert_eq!(returned_messages(&server), [vec![0; 500]]);
    assert!(!server.output.link().streams().has_unacknowledged_ordinary());
    assert_eq!(flush.poll(), None);
}

#[test]
fn a_response_holds_up_an_open_flush_again_when_its_peer_comes_back() {
    let mut server = server_with_two_peers();
    server.mailbox.outbox.send(Envelope::to(PEER, "order")).unwrap();
    let replies = server.outbox_opener.open(PEER);
    replies.send(reply_of("reply".into())).unwrap();
    let flush = server.flusher.begin(PEER, Duration::MAX);
    run(&mut server);
    tell(&mut server, feedback_of(8, PeerPresence::Down));

    tell(&mut server, acknowledgement(PEER, StreamId::MAILBOX, 1));
    assert!(!server.output.link().streams().has_unacknowledged_ordinary());
    assert_eq!(flush.poll(), None);
}

#[test]
fn a_failure_of_the_input_thread_releases_a_flush_and_fails_later_ones() {
    let (mut server, _departures) = server(1);
    server.mailbox.outbox.send(Envelope::to(PEER, "order")).unwrap();
    let flush = server.flusher.begin(PEER, Duration::MAX);
    server.output.turn(NOW);
    assert_eq!(flush.poll(), None);

    drop(server.input);
    assert_eq!(server.output.turn(NOW), OutputStep::End);
    server.output.exit(NOW);
    let losses = vec![Loss::Failed, Loss::Unacknowledged { peer: PEER, count: 1 }];
    assert_eq!(flush.poll(), Some(Err(FlushError::Lost { pid: PEER, losses })));
    assert_eq!(server.flusher.flush(PEER, Duration::MAX), Err(FlushError::Ended { pid: PEER }));
}

/// Dropping the last outbox makes a server end. The test opens one new outbox just before the
/// ending begins, and another just after.
#[test]
fn an_outbox_that_opens_as_the_server_ends_either_delivers_or_is_disconnected() {
    let (mut server, _departures) = server(1);
    drop(server.mailbox.outbox);
    let in_time = server.outbox_opener.open(PEER);
    in_time.send(Envelope::to(PEER, "in time")).unwrap();
    server.output.begin_ending(Ending::Leave, NOW);
    assert!(server.output.link().streams().has_unacknowledged_ordinary());
    let too_late = server.outbox_opener.open(PEER);
    too_late.send(Envelope::to(PEER, "too late")).unwrap_err();

    let flush = server.flusher.begin(PEER, Duration::MAX);
    server.output.turn(NOW);
    assert_eq!(flush.poll(), Some(Err(FlushError::Ended { pid: PEER })));
}

#[test]
fn messages_that_are_discarded_at_the_end_fail_an_open_flush() {
    within_bound("the senders outrun the closing of their outbox", || {
        loop {
            let (result, count) = finish_during_a_flush_and_a_flood();
            if count > 0 {
                let losses = vec![Loss::Discarded { count }];
                assert_eq!(result, Some(Err(FlushError::Lost { pid: PEER, losses })));
                return;
            }
            assert_eq!(result, None);
        }
    });
}

/// Calls `finish` during a flush, while four threads flood the outbox. Returns the flush's result,
/// if it has one yet, and the number of discarded messages.
///
/// That number depends on thread scheduling. It is zero unless the four threads manage to send more
/// than twice the outbox's capacity while the outbox is being closed.
fn finish_during_a_flush_and_a_flood() -> (Option<Result<(), FlushError>>, u64) {
    let (mut server, _departures) = server(20_000);
    let outbox = server.mailbox.outbox.clone();
    while outbox.try_send(Envelope::to(PEER, "")).is_ok() {}
    let flush = server.flusher.begin(PEER, Duration::MAX);
    server.requests.send(OutputRequest::End(Ending::Finish)).unwrap();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| while outbox.send(Envelope::to(PEER, "")).is_ok() {});
        }
        server.output.turn(NOW);
    });
    (flush.poll(), server.shared.counters.snapshot(NOW).discarded)
}
