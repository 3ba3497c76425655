//! Tests the warning about an application that reads its `Returned` events too slowly.

use super::*;
use crate::link::OnOutage;

const STEP: Duration = ms(100);

/// A server that returns every message, because none is addressed to a peer.
struct Bench {
    server: ServerParts,
    _departures: Departures,
    message: Envelope,
    now: Time,
}

impl Bench {
    /// Returns a server whose unread `Returned` events hold 8 MiB of messages, which is the limit.
    /// Its application has read one such event so far.
    fn new(on_outage: OnOutage) -> Self {
        let limits = LinkLimits { on_outage, window: 1 << 20, ..LinkLimits::TEST };
        let options = ServerOptions { limits, outbox_capacity: 200, ..options() };
        let (server, _departures, _) = assemble(options, crossbeam_channel::unbounded(), at(0));
        let message = Envelope::to(Pid::new(3), vec![0; 1 << 20]);
        let mut bench = Self { server, _departures, message, now: at(0) };
        for _ in 0..9 {
            bench.send();
        }
        bench.run(STEP, |_| {});
        bench.read();
        bench.run(STEP, |_| {});
        bench
    }

    /// Tries to send one message. Returns `false` if the outbox is full.
    fn send(&self) -> bool {
        self.server.mailbox.outbox.try_send(self.message.clone()).is_ok()
    }

    fn read(&self) {
        let is_returned = |event: Event| matches!(event, Event::Returned { .. });
        assert!(self.server.events.try_iter().any(is_returned));
    }

    /// Runs the server for `time`, and calls `application` once per [`STEP`]. Returns the warnings
    /// that events are read too slowly.
    fn run(&mut self, time: Duration, mut application: impl FnMut(&Self)) -> Vec<String> {
        let end = self.now + time;
        let mut warnings = loud_warnings(|| {
            while self.now < end {
                application(self);
                while self.server.output.turn(self.now) == OutputStep::Again {}
                self.now += STEP;
            }
        });
        warnings.retain(|warning| warning.contains("too slowly"));
        warnings
    }
}

/// Sends ten messages per second, and reads one event per second on another thread.
fn read_on_another_thread(bench: &Bench) {
    bench.send();
    if bench.now.since_start().subsec_millis() == 0 {
        bench.read();
    }
}

/// Simulates an application that sends messages and reads events on the same thread. It reads one
/// event per ten messages sent. While the outbox is full, it cannot send, and so reads no events
/// either.
fn read_between_sends(bench: &Bench) {
    if bench.send() && bench.now.since_start().subsec_millis() == 0 {
        bench.read();
    }
}

#[test]
fn a_server_warns_once_if_its_outbox_has_waited_ten_seconds_for_the_reader() {
    for on_outage in [OnOutage::Linger, OnOutage::Wait] {
        for application in [read_on_another_thread, read_between_sends] {
            let mut bench = Bench::new(on_outage);
            assert_eq!(bench.run(ms(9_500), application), [""; 0]);
            let [warning] = bench.run(ms(2_000), application).try_into().expect("one warning");
            assert!(warning.contains("server 1 holds up messages"), "{warning}");
            assert_eq!(bench.run(ms(60_000), application), [""; 0]);
        }
    }
}

#[test]
fn a_server_that_prefers_a_loss_to_a_delay_never_waits_for_the_reader() {
    let mut bench = Bench::new(OnOutage::Return);
    let warnings = bench.run(ms(30_000), |bench| {
        assert!(bench.server.mailbox.outbox.is_empty());
        read_on_another_thread(bench);
    });
    assert_eq!(warnings, [""; 0]);
    assert!(bench.server.shared.counters.snapshot(bench.now).events_missed > 0);
}

#[test]
fn neither_a_suspension_nor_the_time_between_two_waits_counts_as_waiting() {
    let mut bench = Bench::new(OnOutage::Linger);
    bench.run(ms(3_000), read_on_another_thread);
    bench.now += ms(60_000);
    assert_eq!(bench.run(ms(3_000), read_on_another_thread), [""; 0]);
    let catch_up = |bench: &Bench| while bench.server.events.try_recv().is_ok() {};
    assert_eq!(bench.run(ms(60_000), catch_up), [""; 0]);
    assert_eq!(bench.run(ms(7_000), read_on_another_thread).len(), 1);
}
