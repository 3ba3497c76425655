//! Tests what happens if the process is suspended while the server is ending and waits for its
//! peer. The server's two threads may then disagree about the time, because one has read the clock
//! before the suspension, and the other after it.

use super::*;

const LINGER: Duration = ms(5_000);

/// A server that is ending, because the application has dropped its handle. Its peer stays up, but
/// acknowledges a message only when a test calls `report_read`.
struct Bench {
    server: ServerParts,
    _departures: Departures,
    feedback: Sender<PeerFeedback>,
    read: u32,
}

impl Bench {
    /// Returns a server whose peer has read a message at 0 s, and none for the next 4 s.
    fn new() -> Self {
        let (feedback, feedback_end) = crossbeam_channel::unbounded();
        let options = ServerOptions { outbox_capacity: 10, linger: LINGER, ..options() };
        let (server, _departures, _) = assemble(options, (feedback.clone(), feedback_end), at(0));
        while server.mailbox.outbox.try_send(Envelope::to(PEER, "order")).is_ok() {}
        server.requests.send(OutputRequest::End(Ending::Drop)).unwrap();
        let mut bench = Self { server, _departures, feedback, read: 0 };
        assert_eq!(bench.run(at(0), at(0)), None);
        bench.report_read(at(0));
        assert_eq!(bench.run(at(0), at(4_000)), None);
        bench
    }

    fn report_read(&mut self, heard_at: Time) {
        self.read += 1;
        self.report(heard_at);
    }

    fn report(&self, heard_at: Time) {
        let mut status = feedback_of(8, PeerPresence::Up).status;
        status.heard_at = heard_at;
        status.confirmed_at = heard_at;
        status.ack_to_send.inbox = InboxState::Closed;
        status.received_ack.of = Some(process(7));
        status.received_ack.streams[StreamId::MAILBOX].entered = Some(self.read).filter(|n| *n > 0);
        self.feedback.send(PeerFeedback { peer: PEER, status }).unwrap();
    }

    /// Runs the output thread every 100 ms, from `now` to `end`. Returns the time at which the
    /// server gave up on its peer, or `None` if it is still waiting.
    fn run(&mut self, mut now: Time, end: Time) -> Option<Time> {
        while now <= end {
            self.report(now);
            if self.server.output.turn(now) == OutputStep::End {
                return Some(now);
            }
            now += ms(100);
        }
        None
    }
}

#[test]
fn a_suspension_does_not_count_as_time_in_which_a_reader_was_stuck() {
    let mut bench = Bench::new();
    bench.report_read(at(4_000));
    assert_eq!(bench.run(at(4_000), at(6_000)), None);
    let gave_up_at = bench.run(at(60_000), at(70_000)).unwrap();
    // The suspension interrupted the linger time with 3 s left, so the server should give up at
    // 63 s. It may do so earlier, because the suspension counts only from the time at which the
    // thread had planned to wake up.
    assert!((at(62_000)..=at(63_000)).contains(&gave_up_at), "{gave_up_at:?}");
}

/// The input thread reports the peer's progress just before the suspension. The output thread takes
/// that status only afterwards, when its timestamp looks 56 s old.
#[test]
fn a_status_from_before_a_suspension_does_not_make_a_steady_reader_look_stuck() {
    let mut bench = Bench::new();
    bench.report_read(at(4_000));
    assert_eq!(bench.run(at(60_000), at(70_000)), Some(at(60_000) + LINGER));
}

/// The output thread reads the clock before the suspension, and takes a status from after the
/// suspension in the same turn. It notices the suspension only in its next turn.
#[test]
fn a_status_from_after_a_suspension_does_not_prolong_the_wait_for_a_stuck_reader() {
    let mut bench = Bench::new();
    bench.report_read(at(60_000));
    bench.server.output.turn(at(4_000));
    assert_eq!(bench.run(at(60_000), at(70_000)), Some(at(60_000) + LINGER));
}

/// A suspension must not count towards a peer's absence, and the thread notices a suspension only
/// by waking up late. So it must plan a wake-up even if no timer is running, as can happen during
/// an attempt to connect.
#[test]
fn a_thread_without_a_timer_still_wakes_up_to_notice_a_suspension() {
    let options = ServerOptions { peers: Vec::new(), ..options() };
    let heartbeat = options.limits.heartbeat;
    let (mut server, _departures, _) = assemble(options, crossbeam_channel::unbounded(), at(0));
    let OutputStep::Wait(wait) = server.output.turn(NOW) else { panic!("the thread has no work") };
    assert_eq!(wait.until, NOW + heartbeat);
}
