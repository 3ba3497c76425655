//! Tests the warning about a peer that is up, but takes no messages.

use super::*;
use crate::link::OnOutage;
use crate::server::flusher::PendingFlush;

/// A server whose peers are heard once per second, and acknowledge only what a test tells them to.
struct Bench {
    server: ServerParts,
    _departures: Departures,
    status: PeerStatus,
    now: Time,
    reads_events: bool,
}

impl Bench {
    fn new() -> Self {
        Self::with(vec![PEER])
    }

    fn with(peers: Vec<Pid>) -> Self {
        let limits = LinkLimits { on_outage: OnOutage::Wait, ..LinkLimits::TEST };
        let options =
            ServerOptions { peers, limits, outbox_capacity: 100, linger: HOUR, ..options() };
        let (server, _departures, _) = assemble(options, crossbeam_channel::unbounded(), at(0));
        let mut status = feedback_of(8, PeerPresence::Up).status;
        status.received_ack.of = Some(process(7));
        let mut bench = Self { server, _departures, status, now: at(0), reads_events: false };
        bench.run(1);
        bench
    }

    /// Sends more than the send window holds.
    fn block_outbox(&mut self) {
        while self.server.mailbox.outbox.try_send(Envelope::to(PEER, vec![0; 1_000])).is_ok() {}
    }

    /// Sends one message, and begins a flush that waits for it.
    fn send_and_flush(&mut self) -> PendingFlush {
        self.server.mailbox.outbox.send(Envelope::to(PEER, "hello")).unwrap();
        self.server.flusher.begin(PEER, Duration::MAX)
    }

    fn end(&mut self, ending: Ending) {
        self.server.requests.send(OutputRequest::End(ending)).unwrap();
    }

    /// Runs the server for `seconds`, and returns the warnings that it gave.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        for _ in 0..seconds {
            let status = PeerStatus { heard_at: self.now, confirmed_at: self.now, ..self.status };
            for &peer in &self.server.shared.options.peers {
                self.server.output.dispatcher.handle_feedback(&PeerFeedback { peer, status });
            }
            warnings.extend(warnings_between(&mut self.server, self.now, self.now + ms(999)));
            self.now += ms(1_000);
            while self.reads_events && self.server.events.try_recv().is_ok() {}
        }
        warnings
    }

    #[track_caller]
    fn assert_quiet_for(&mut self, seconds: u64) {
        assert_eq!(self.run(seconds), [""; 0]);
    }

    #[track_caller]
    fn expect_warning_after(&mut self, seconds: u64) -> String {
        self.assert_quiet_for(seconds);
        let [warning] = self.run(1).try_into().expect("one warning");
        warning
    }

    fn acknowledge_one_batch(&mut self) {
        let progress = &mut self.status.received_ack.streams[StreamId::MAILBOX];
        *progress = StreamProgress::up_to(StreamPosition::start_of(progress.next.next()));
    }
}

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn a_server_warns_once_if_a_peer_blocks_its_outbox_for_ten_seconds() {
    let mut bench = Bench::new();
    bench.assert_quiet_for(20);
    bench.block_outbox();
    let warning = bench.expect_warning_after(10);
    let text = "server 1 waits for peer 2, which is up, but has acknowledged nothing for 10 s. \
                That peer may be slow or draining, which needs no action. Or it may not be \
                reading, as in a deadlock where both wait to send: then read each inbox while \
                another thread sends, or use a `Job`";
    assert!(warning.contains(text), "{warning}");
    bench.acknowledge_one_batch();
    bench.assert_quiet_for(30);
}

#[test]
fn a_healthy_peer_later_in_the_list_does_not_hide_the_stuck_one() {
    let mut bench = Bench::with(vec![PEER, Pid::new(3)]);
    bench.block_outbox();
    let warning = bench.expect_warning_after(10);
    assert!(warning.contains("waits for peer 2,"), "{warning}");
}

#[test]
fn a_peer_holds_up_finish_with_ordinary_messages_but_not_with_heartbeats() {
    let message = Envelope::to(PEER, "hello");
    for (envelope, warnings) in [(message.clone(), 1), (message.or_return(), 0)] {
        let mut bench = Bench::new();
        bench.server.mailbox.outbox.send(envelope).unwrap();
        bench.assert_quiet_for(20);
        bench.end(Ending::Finish);
        bench.assert_quiet_for(10);
        assert_eq!(bench.run(1).len(), warnings);
    }
}

#[test]
fn a_server_that_has_dropped_its_outboxes_is_held_up_only_once_it_calls_finish() {
    let mut bench = Bench::new();
    bench.server.mailbox.outbox.send(Envelope::to(PEER, "hello")).unwrap();
    bench.server.mailbox.outbox = crossbeam_channel::bounded(0).0;
    bench.assert_quiet_for(30);
    assert_eq!(bench.server.output.ending(), Some(Ending::Leave));
    bench.end(Ending::Finish);
    bench.expect_warning_after(10);
}

#[test]
fn a_server_warns_if_a_peer_holds_up_a_flush_for_ten_seconds() {
    for drops_outbox in [false, true] {
        let mut bench = Bench::new();
        bench.assert_quiet_for(20);
        let _flush = bench.send_and_flush();
        if drops_outbox {
            bench.server.mailbox.outbox = crossbeam_channel::bounded(0).0;
        }
        bench.expect_warning_after(10);
    }
}

#[test]
fn a_flush_causes_no_warning_beside_a_steady_reader_or_an_absent_peer() {
    let mut bench = Bench::new();
    let mut flushes = Vec::new();
    for _ in 0..5 {
        flushes.push(bench.send_and_flush());
        bench.assert_quiet_for(1);
    }
    for _ in 0..4 {
        bench.acknowledge_one_batch();
        bench.assert_quiet_for(9);
    }
    bench.status.presence = PeerPresence::Down;
    bench.assert_quiet_for(30);
    assert_eq!(flushes[4].poll(), None);
}

#[test]
fn a_flush_that_waits_for_a_third_peer_does_not_blame_its_own() {
    let mut bench = Bench::with(vec![PEER, Pid::new(3)]);
    bench.block_outbox();
    let flush = bench.server.flusher.begin(Pid::new(3), Duration::MAX);
    let warning = bench.expect_warning_after(10);
    assert!(warning.contains("waits for peer 2,"), "{warning}");
    assert_eq!(flush.poll(), None);
}

#[test]
fn an_acknowledgement_restarts_the_ten_seconds() {
    let mut bench = Bench::new();
    bench.block_outbox();
    bench.end(Ending::Finish);
    bench.assert_quiet_for(9);
    bench.acknowledge_one_batch();
    bench.expect_warning_after(10);
}

#[test]
fn the_ten_seconds_count_only_while_the_peer_is_back_with_an_open_inbox() {
    let troubles: [fn(&mut PeerStatus); 3] = [
        |status| status.presence = PeerPresence::Down,
        |status| status.is_unreached_since_start = true,
        |status| {
            status.phase = ServerPhase::ShuttingDown;
            status.received_ack.inbox = InboxState::Closed;
        },
    ];
    for begin_trouble in troubles {
        let mut bench = Bench::new();
        let healthy = bench.status;
        bench.block_outbox();
        bench.assert_quiet_for(5);
        begin_trouble(&mut bench.status);
        bench.assert_quiet_for(30);
        bench.status = PeerStatus { incarnation: Some(process(9)), ..healthy };
        bench.expect_warning_after(10);
    }
}

#[test]
fn a_suspension_of_this_process_does_not_count() {
    let mut bench = Bench::new();
    bench.assert_quiet_for(20);
    bench.block_outbox();
    bench.assert_quiet_for(4);
    bench.now += HOUR;
    bench.assert_quiet_for(5);
    assert_eq!(bench.run(2).len(), 1);
}

/// The server warns even if the application has read the `Stalled` event. That event also occurs
/// for a peer that is merely slow or away. And a `Service` reads every event, so reading one does
/// not show that anybody has noticed it.
#[test]
fn an_application_that_reads_its_events_is_warned_too() {
    let mut bench = Bench::new();
    bench.reads_events = true;
    bench.block_outbox();
    bench.expect_warning_after(10);
}

#[test]
fn a_server_that_is_stopping_does_not_warn() {
    for ending in [Ending::Drop, Ending::Shutdown, Ending::Panic] {
        let mut bench = Bench::new();
        bench.block_outbox();
        bench.assert_quiet_for(9);
        bench.end(ending);
        bench.assert_quiet_for(30);
    }

    let mut bench = Bench::new();
    bench.block_outbox();
    bench.assert_quiet_for(9);
    let placeholder = bench.server.outbox_opener.open_placeholder();
    let (done, _) = crossbeam_channel::bounded(0);
    bench
        .server
        .requests
        .send(OutputRequest::Drain { timeout: Some(HOUR), placeholder, done })
        .unwrap();
    bench.assert_quiet_for(30);
    bench.end(Ending::Finish);
    bench.assert_quiet_for(30);
}
