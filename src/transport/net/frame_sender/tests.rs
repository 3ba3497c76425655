//! Tests a `NetFrameSender` whose peer has a host name with several addresses. Each test acts as
//! DNS and as the servers at those addresses. It therefore sees every lookup and handshake, and
//! decides when and how they end.

use std::net::{SocketAddr, TcpListener};

use crossbeam_channel::{Sender, bounded, unbounded};
use harness::{BOUND, poll, wait_until, within_bound};
use socket2::Socket;

use super::*;
use crate::endpoint::Endpoint;
use crate::key::SecretKey;
use crate::stats::ConnectionFailure::{Name, OtherServer, Refused, Unanswered};
use crate::tests::fixtures::PEER;
use crate::transport::ConnectionEvent::{Failed, Made};
use crate::transport::net::attempt::candidates_at;
use crate::transport::net::{ConnectionOpener, OpenError};

/// A blocking step of a connection attempt. The attempt waits until the test supplies the step's
/// result.
#[derive(Debug)]
enum Step {
    Lookup(Sender<Vec<SocketAddr>>),
    Handshake(Handshake),
}

#[derive(Debug)]
struct Handshake {
    candidate: CandidateAddress,
    result: Sender<Result<(), ConnectionFailure>>,
}

impl Handshake {
    fn succeed(self) {
        self.result.send(Ok(())).unwrap();
    }

    fn fail(self, cause: ConnectionFailure) {
        self.result.send(Err(cause)).unwrap();
    }
}

/// An opener that passes each lookup and handshake to the test as a `Step`. If the test drops the
/// `Step` without an answer, the lookup or handshake fails.
struct ScriptedOpener(Sender<Step>);

impl ConnectionOpener for ScriptedOpener {
    fn resolve(&self, _url: &Endpoint) -> io::Result<Vec<CandidateAddress>> {
        let (sender, addresses) = bounded(1);
        self.0.send(Step::Lookup(sender)).map_err(io::Error::other)?;
        addresses.recv().map(candidates_at).map_err(io::Error::other)
    }

    fn open(
        &self,
        _socket: Socket,
        candidate: &CandidateAddress,
        _keys: Option<&Arc<Keyring>>,
        _timeout: Duration,
    ) -> Result<Box<dyn Connection>, OpenError> {
        let (sender, result) = bounded(1);
        let handshake = Handshake { candidate: candidate.clone(), result: sender };
        self.0.send(Step::Handshake(handshake)).map_err(io::Error::other)?;
        match result.recv().map_err(io::Error::other)? {
            Ok(()) => Ok(Box::new(IdleConnection)),
            Err(cause) => Err(OpenError { cause, source: io::Error::other("part of a test") }),
        }
    }
}

struct IdleConnection;

impl Connection for IdleConnection {
    fn poll(&mut self, _now: Time) -> bool {
        true
    }

    fn matches(&self, _keys: &Keyring) -> bool {
        false
    }

    fn send(&mut self, _frame: Frame) -> io::Result<()> {
        Ok(())
    }

    fn close(self: Box<Self>, _linger: Duration) {}
}

struct Bench {
    frame_sender: NetFrameSender,
    steps: Receiver<Step>,
    /// Two addresses that accept connections, in the order in which an attempt tries them.
    addresses: [SocketAddr; 2],
    _listeners: [TcpListener; 2],
}

impl Bench {
    fn new() -> Self {
        let (notify, _) = bounded(1);
        Self::with_launcher(AttemptLauncher::new(notify).unwrap())
    }

    fn with_launcher(launcher: AttemptLauncher) -> Self {
        let listeners = std::array::from_fn(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let mut addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        addresses.sort();
        let (sender, steps) = unbounded();
        let attempt = ConnectAttempt::new(
            PEER,
            &Endpoint::parse("tcp://db-2:4001"),
            Arc::new(ScriptedOpener(sender)),
            None,
        );
        Self {
            frame_sender: NetFrameSender::new(attempt, launcher),
            steps,
            addresses,
            _listeners: listeners,
        }
    }

    fn connect(&mut self) {
        self.frame_sender.connect(ConnectTimeouts { connect: BOUND, handshake: BOUND });
    }

    #[track_caller]
    fn expect_lookup(&self) -> Sender<Vec<SocketAddr>> {
        let step = self.steps.recv_timeout(BOUND);
        let Ok(Step::Lookup(lookup)) = step else { panic!("{step:?} instead of a lookup") };
        lookup
    }

    #[track_caller]
    fn answer_lookup(&self, addresses: &[SocketAddr]) {
        self.expect_lookup().send(addresses.to_vec()).unwrap();
    }

    #[track_caller]
    fn expect_handshake(&self, address: SocketAddr) -> Handshake {
        let step = self.steps.recv_timeout(BOUND);
        let Ok(Step::Handshake(handshake)) = step else { panic!("{step:?} is no handshake") };
        assert_eq!(handshake.candidate.address.as_socket(), Some(address));
        handshake
    }

    #[track_caller]
    fn expect_event(&mut self, expected: ConnectionEvent) {
        let event = poll("an event", || self.frame_sender.poll(Time::START), Option::is_some);
        assert_eq!(event, Some(expected));
    }

    /// Makes the frame sender's first connection. The lookup of the peer's host name returns only
    /// `address`.
    fn find_peer_at(&mut self, address: SocketAddr) {
        self.connect();
        self.answer_lookup(&[address]);
        self.expect_handshake(address).succeed();
        self.expect_event(Made);
    }

    /// Runs an attempt that is refused at `last`, the address of the last connection. The lookup
    /// that follows returns both addresses.
    fn get_refused_at(&mut self, last: SocketAddr) {
        self.connect();
        self.expect_handshake(last).fail(Refused);
        self.answer_lookup(&self.addresses);
        self.expect_event(Failed(Refused));
    }

    /// Starts an attempt, and waits until it blocks in its DNS lookup. Returns the channel on which
    /// the test can answer that lookup.
    fn start_lookup(&mut self) -> Sender<Vec<SocketAddr>> {
        self.connect();
        self.expect_lookup()
    }

    /// Answers `lookup` with `address`, and lets the handshake at that address succeed.
    fn complete(&self, lookup: &Sender<Vec<SocketAddr>>, address: SocketAddr) {
        lookup.send(vec![address]).unwrap();
        self.expect_handshake(address).succeed();
    }

    fn change_keys(&mut self) {
        let keys = Keyring { secret: SecretKey::generate().unwrap(), peers: [].into() };
        self.frame_sender.handle_keys(&Arc::new(keys));
    }
}

/// Waits until an attempt has a result, but does not let the frame sender take it.
fn await_end(attempt: Option<&Receiver<AttemptResult>>) {
    let result = attempt.expect("the attempt has begun");
    wait_until(|| !result.is_empty());
}

#[test]
fn a_slow_lookup_delays_neither_another_peer_nor_the_shutdown() {
    within_bound("both frame senders are closed", || {
        let mut slow = Bench::new();
        slow.connect();
        let _unanswered = slow.expect_lookup();

        let mut other = Bench::with_launcher(slow.frame_sender.launcher.clone());
        other.find_peer_at(other.addresses[0]);
        Box::new(other.frame_sender).close(Duration::ZERO);
        Box::new(slow.frame_sender).close(Duration::ZERO);
    });
}

#[test]
fn a_peer_is_found_although_its_name_did_not_exist_at_first() {
    let mut bench = Bench::new();
    bench.connect();
    drop(bench.expect_lookup());
    bench.expect_event(Failed(Name));
    bench.find_peer_at(bench.addresses[0]);
}

#[test]
fn a_wrong_address_is_skipped_and_the_right_one_is_reused_without_a_lookup() {
    for cause in [OtherServer, Unanswered] {
        let mut bench = Bench::new();
        let [wrong, right] = bench.addresses;
        bench.connect();
        bench.answer_lookup(&[wrong, right]);
        bench.expect_handshake(wrong).fail(cause);
        bench.expect_handshake(right).succeed();
        bench.expect_event(Made);

        bench.connect();
        bench.expect_handshake(right).succeed();
        bench.expect_event(Made);
    }
}

#[test]
fn only_the_new_address_counts_once_the_name_has_moved() {
    for (at_new_address, event) in [(Ok(()), Made), (Err(Unanswered), Failed(Unanswered))] {
        let mut bench = Bench::new();
        let [old, new] = bench.addresses;
        bench.find_peer_at(old);

        bench.connect();
        bench.expect_handshake(old).fail(Refused);
        bench.answer_lookup(&[new]);
        bench.expect_handshake(new).result.send(at_new_address).unwrap();
        bench.expect_event(event);
    }
}

/// When the peer's last address refuses a connection, the frame sender searches the peer's other
/// addresses in the background. It must report refusals without waiting for that search, because
/// they may mean that the peer has crashed.
#[test]
fn a_slow_search_finds_the_peer_while_failures_at_its_last_address_are_reported() {
    let mut bench = Bench::new();
    let [last, other] = bench.addresses;
    bench.find_peer_at(last);
    bench.get_refused_at(last);
    let search = bench.expect_handshake(other);
    bench.get_refused_at(last);
    search.succeed();
    bench.expect_event(Made);
}

#[test]
fn a_failed_search_is_not_reported_and_is_repeated() {
    let mut bench = Bench::new();
    let [last, other] = bench.addresses;
    bench.find_peer_at(last);
    for cause in [Unanswered, OtherServer] {
        bench.get_refused_at(last);
        bench.expect_handshake(other).fail(cause);
        await_end(bench.frame_sender.search.as_ref());
        assert_eq!(bench.frame_sender.poll(Time::START), None);
    }
}

#[test]
fn new_keys_discard_a_connection_that_a_search_has_made_with_the_old_ones() {
    let mut bench = Bench::new();
    let [last, other] = bench.addresses;
    bench.find_peer_at(last);
    bench.get_refused_at(last);
    bench.expect_handshake(other).succeed();
    await_end(bench.frame_sender.search.as_ref());

    bench.change_keys();
    assert_eq!(bench.frame_sender.poll(Time::START), None);
}

#[test]
fn the_oldest_lookup_still_connects_after_newer_attempts_have_begun() {
    let mut bench = Bench::new();
    let oldest = bench.start_lookup();
    let _newer = [bench.start_lookup(), bench.start_lookup()];
    bench.complete(&oldest, bench.addresses[0]);
    bench.expect_event(Made);
}

#[test]
fn a_newer_attempt_replaces_the_connection_of_an_older_one_only_at_another_address() {
    for (found, event) in [(Some(1), Some(Made)), (Some(0), None), (None, None)] {
        let mut bench = Bench::new();
        let older = bench.start_lookup();
        let newer = bench.start_lookup();
        bench.complete(&older, bench.addresses[0]);
        bench.expect_event(Made);

        match found {
            Some(index) => bench.complete(&newer, bench.addresses[index]),
            None => drop(newer),
        }
        await_end(bench.frame_sender.result.as_ref());
        assert_eq!(bench.frame_sender.poll(Time::START), event, "after it has found {found:?}");
        assert!(bench.frame_sender.connection.is_some());
    }
}

#[test]
fn an_older_attempt_cannot_replace_the_connection_of_a_newer_one() {
    let mut bench = Bench::new();
    let _older = bench.start_lookup();
    bench.find_peer_at(bench.addresses[0]);
    assert!(bench.frame_sender.replaced.is_none());
}

#[test]
fn no_attempt_outlives_a_change_of_the_keys() {
    let mut bench = Bench::new();
    for lookup in [bench.start_lookup(), bench.start_lookup()] {
        bench.complete(&lookup, bench.addresses[0]);
    }
    await_end(bench.frame_sender.replaced.as_ref());
    await_end(bench.frame_sender.result.as_ref());

    bench.change_keys();
    assert_eq!(bench.frame_sender.poll(Time::START), None);
}

/// An attempt normally skips a wrong server quietly, and tries the next address. But if all
/// addresses lead to wrong servers, the configuration has a mistake. The attempt then connects to
/// one of them again, so that the server there rejects it and reports the mistake too.
#[test]
fn a_wrong_server_is_not_skipped_if_all_addresses_lead_to_wrong_servers() {
    let mut bench = Bench::new();
    let [first, second] = bench.addresses;
    bench.connect();
    bench.answer_lookup(&[first, second]);
    bench.expect_handshake(first).fail(OtherServer);
    bench.expect_handshake(second).fail(OtherServer);
    assert!(!bench.expect_handshake(second).candidate.has_alternatives);
}

#[test]
fn skipping_an_address_makes_the_next_attempt_begin_with_another_one() {
    let mut bench = Bench::new();
    let [first, second] = bench.addresses;
    bench.find_peer_at(first);
    for next in [second, first] {
        bench.frame_sender.skip_address();
        bench.connect();
        bench.answer_lookup(&[first, second]);
        bench.expect_handshake(next).succeed();
        bench.expect_event(Made);
    }
}
