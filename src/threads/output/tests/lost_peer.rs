//! Tests the diagnosis of a peer that the output thread gives up on, although the input thread
//! considers the peer available.

use super::*;
use crate::endpoint::Endpoint;
use crate::link::frame::{Frame, Payload, SilenceMillis};
use crate::tests::fixtures::header;
use crate::transport::memory::ArrivalSender;

/// A server that has a message for its peer.
struct Bench {
    server: ServerParts,
    _departures: Departures,
    arrivals: ArrivalSender,
    now: Time,
}

impl Bench {
    fn new(linger: Duration) -> Self {
        let now = Time::START;
        let options = ServerOptions { linger, ..options() };
        let (server, _departures, arrivals) =
            assemble(options, crossbeam_channel::unbounded(), now);
        server.shared.peer_counters(PEER).update_observations(|observations| {
            observations.set_url(&Endpoint::parse("db-2:4001"));
        });
        server.mailbox.outbox.send(Envelope::to(PEER, "order")).unwrap();
        Self { server, _departures, arrivals, now }
    }

    /// Lets some time pass, and runs both threads.
    fn step(&mut self) -> OutputStep {
        self.now += ms(100);
        self.server.input.turn(self.now).unwrap();
        self.server.output.turn(self.now)
    }

    /// Lets the input thread read a heartbeat of the peer, which last heard this server `silence`
    /// ago.
    fn hear_peer(&mut self, silence: Duration) {
        let mut header = header(1);
        header.acknowledgement.silence = SilenceMillis::new(silence);
        self.arrivals.put(Frame { header, payload: Payload::HEARTBEAT });
        self.server.input.turn(self.now).unwrap();
    }

    /// Runs until the output thread decides to exit.
    fn end(&mut self, ending: Ending) {
        self.server.requests.send(OutputRequest::End(ending)).unwrap();
        while self.step() != OutputStep::End {
            assert!(self.now < at(60_000), "{ending:?} still waits");
        }
    }

    /// Lets the output thread exit, and returns the diagnosis that its final report gives for the
    /// peer. First asserts that the input thread sees nothing wrong with the peer, so that any
    /// diagnosis must come from the output thread.
    fn exit(self) -> Option<String> {
        assert_eq!(self.server.shared.counters.diagnose(PEER, self.now), None);
        let report = self.server.output.exit(self.now);
        assert_eq!(report.losses, [Loss::Unacknowledged { peer: PEER, count: 1 }]);
        assert_eq!(report.diagnoses, report.peers[0].diagnosis.as_slice());
        report.diagnoses.first().map(ToString::to_string)
    }
}

const WITHOUT_CAUSE: &str = "peer 2 at db-2:4001 did not answer in time";

#[test]
fn a_lost_peer_has_a_diagnosis_although_it_comes_up_as_the_thread_exits() {
    let mut bench = Bench::new(ms(3_000));
    bench.end(Ending::Finish);
    bench.hear_peer(Duration::ZERO);
    assert_eq!(bench.exit().as_deref(), Some(WITHOUT_CAUSE));
}

/// The output thread can give up on a peer before the input thread reports it as down. The output
/// thread counts the peer timeout from the last frame that the peer *received*. The input thread
/// counts it from the last frame that the peer *sent*, which here is 800 ms later.
#[test]
fn without_a_linger_time_a_silent_peer_has_a_diagnosis_before_it_is_down() {
    let mut bench = Bench::new(Duration::ZERO);
    bench.hear_peer(Duration::ZERO);
    while bench.now < at(800) {
        bench.step();
    }
    bench.hear_peer(ms(800));
    bench.end(Ending::Finish);
    assert_eq!(bench.exit().as_deref(), Some(WITHOUT_CAUSE));
}

/// After a drain, the output thread starts the linger time for a silent peer at once, not after the
/// peer timeout. So it can give up on the peer before the input thread reports that peer as absent.
#[test]
fn after_a_drain_a_peer_has_a_diagnosis_although_it_comes_up_as_the_thread_exits() {
    let mut bench = Bench::new(ms(3_000));
    let placeholder = bench.server.outbox_opener.open_placeholder();
    let (done, _is_done) = crossbeam_channel::bounded(0);
    bench
        .server
        .requests
        .send(OutputRequest::Drain { timeout: Some(ms(30_000)), placeholder, done })
        .unwrap();
    bench.step();
    bench.end(Ending::Finish);
    bench.hear_peer(Duration::ZERO);
    assert_eq!(bench.exit().as_deref(), Some(WITHOUT_CAUSE));
}

#[test]
fn a_peer_that_is_only_slow_has_no_diagnosis() {
    let mut bench = Bench::new(ms(3_000));
    bench.hear_peer(Duration::ZERO);
    bench.end(Ending::Shutdown);
    assert_eq!(bench.exit(), None);
}
