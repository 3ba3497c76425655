//! Tests how soon a flush returns. `process/flushing.rs` checks that the result of each flush is
//! correct.

use std::assert_matches;
use std::panic::RefUnwindSafe;
use std::time::Duration;

use fastrand::Rng;

use super::endings::{end, has_ended, start_anew, with_quiet_servers_of};
use super::mistakes::Url;
use super::plan::{HEARTBEAT, LINGER, NEVER, PEER_TIMEOUT, Plan, pick};
use super::process::Change;
use super::world::World;
use crate::id::{Incarnation, Pid};
use crate::link::OnOutage;
use crate::message::Envelope;
use crate::report::Loss;
use crate::tests::fixtures::process;
use crate::threads::channels::flush::FlushError;
use crate::threads::stop::ending::Ending;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);
const THREE: Pid = Pid::new(3);

/// The longest transit time of a frame.
const DELAY: Duration = Duration::from_millis(1);

/// The time that a frame and its acknowledgement need, including the time for the threads to wake.
/// It is less than half of the usual delay of an acknowledgement, so only an immediate
/// acknowledgement arrives this fast.
const ROUND_TRIP: Duration = Duration::from_micros(4_500);

const INBOX: usize = 4;
const WINDOW: usize = 2_000;

/// The length of each message, in bytes. A batch holds more such messages than an inbox.
const LENGTH: usize = 20;

/// Returns a plan with three servers that never give a message back to its sender, even in an
/// outage.
fn plan(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        servers: 3,
        window: Some(WINDOW),
        on_outage: Some(OnOutage::Wait),
        outbox: 1_000,
        inbox: INBOX,
        flushes: false,
        ..plan.undisturbed(rng)
    }
}

/// Restarts server 1, and then runs the scenario. The new process has had no message returned to
/// it, so no earlier loss can make its flushes fail.
fn with_new_sender(scenario: impl Fn(&mut World) + RefUnwindSafe + Sync) {
    with_quiet_servers_of(plan, |world| {
        world.kill(ONE, NEVER);
        world.start(ONE);
        world.network.set_delay(DELAY);
        world.run_for(HEARTBEAT * 2);
        scenario(world);
    });
}

fn send(world: &mut World, peer: Pid, messages: usize) {
    for _ in 0..messages {
        world.send(ONE, Envelope::to(peer, vec![0; LENGTH]));
    }
}

fn flush(world: &mut World, peer: Pid, timeout: Duration) {
    let at = world.newest(ONE).expect("the server runs");
    world.processes[at].flush(peer, timeout, world.now, &world.audit);
}

fn has_result(world: &World) -> bool {
    let at = world.newest(ONE).expect("the server runs");
    !world.processes[at].app.flushing.results.is_empty()
}

#[track_caller]
fn result_within(world: &mut World, time: Duration) -> Result<(), FlushError> {
    world.expect_within(time, has_result);
    world.process(ONE).app.flushing.results.remove(0)
}

#[track_caller]
fn assert_waits(world: &mut World, time: Duration) {
    world.run_for(time);
    assert_eq!(world.process(ONE).app.flushing.results, []);
}

#[test]
fn a_flush_takes_one_round_trip() {
    with_new_sender(|world| {
        for _ in 0..20 {
            send(world, TWO, 1);
            // The message may still be in the outbox, or in flight.
            let head_start = pick(&mut world.rng, &[Duration::ZERO, DELAY / 2]);
            world.run_for(head_start);
            flush(world, TWO, Duration::MAX);
            result_within(world, ROUND_TRIP).unwrap();
        }
    });
}

/// Blocks the outbox of server 1 for `time`, by suspending server 3 and sending it more than its
/// window holds.
fn block_outbox_for(world: &mut World, time: Duration) {
    let now = world.now;
    world.process(THREE).suspend(now + time, now);
    send(world, THREE, 2 * WINDOW / LENGTH);
}

#[test]
fn a_flush_asks_for_the_acknowledgement_of_a_message_that_had_to_wait() {
    with_new_sender(|world| {
        // Even without a flush, a link requests an acknowledgement once per heartbeat interval.
        // This message uses up that request, so that the flush has to make its own.
        send(world, TWO, 1);
        world.run_for(HEARTBEAT / 10);
        let entered = world.process(TWO).app.entered();
        block_outbox_for(world, HEARTBEAT / 5);
        send(world, TWO, 1);
        flush(world, TWO, Duration::MAX);
        assert_waits(world, HEARTBEAT / 10);
        let at = world.newest(TWO).expect("the server runs");
        world.expect_within(HEARTBEAT, |world| world.processes[at].app.entered() > entered);
        result_within(world, ROUND_TRIP).unwrap();
    });
}

#[test]
fn a_timeout_names_a_third_peer_that_blocks_the_outbox() {
    with_new_sender(|world| {
        block_outbox_for(world, HEARTBEAT);
        send(world, TWO, 1);
        flush(world, TWO, HEARTBEAT / 10);
        let error = result_within(world, HEARTBEAT / 5).unwrap_err().to_string();
        assert_eq!(error, "the flush to peer 2 has timed out, because peer 3 blocks the outbox");

        flush(world, THREE, Duration::ZERO);
        let error = result_within(world, DELAY).unwrap_err().to_string();
        assert_eq!(error, "the flush to peer 3 has timed out");
    });
}

/// Sends messages that only the current process of server 2 may receive.
fn respond(world: &mut World, responses: usize) {
    let incarnation = Incarnation::of(process(world.process(TWO).id));
    for _ in 0..responses {
        world.send(ONE, Envelope::to(TWO, vec![0; LENGTH]).for_incarnation(incarnation));
    }
}

#[test]
fn a_flush_of_a_response_takes_one_round_trip() {
    with_new_sender(|world| {
        for _ in 0..20 {
            respond(world, 1);
            flush(world, TWO, Duration::MAX);
            assert_waits(world, Duration::ZERO);
            result_within(world, ROUND_TRIP).unwrap();
        }
    });
}

#[test]
fn responses_hold_up_a_flush_only_while_their_peer_is_up_with_an_open_inbox() {
    let departures: [fn(&mut World); 3] = [
        |world| world.kill(TWO, NEVER),
        |world| world.isolate(TWO, NEVER),
        |world| end(world, TWO, Ending::Shutdown),
    ];
    for depart in departures {
        with_new_sender(|world| {
            world.process(TWO).stop_reading();
            respond(world, INBOX + 1);
            flush(world, TWO, Duration::MAX);
            assert_waits(world, PEER_TIMEOUT * 2);
            depart(world);
            result_within(world, PEER_TIMEOUT + HEARTBEAT).unwrap();
        });
    }
}

#[test]
fn an_open_flush_completes_while_its_server_ends_but_a_later_one_is_refused() {
    for ending in [Ending::Finish, Ending::Shutdown, Ending::Drop] {
        with_new_sender(|world| {
            send(world, TWO, INBOX);
            flush(world, TWO, Duration::MAX);
            end(world, ONE, ending);
            flush(world, TWO, Duration::MAX);
            assert_eq!(result_within(world, DELAY), Err(FlushError::Ended { pid: TWO }));
            result_within(world, ROUND_TRIP).unwrap();
        });
    }
}

#[test]
fn a_flush_works_during_a_drain() {
    with_new_sender(|world| {
        let now = world.now;
        world.process(ONE).app.busy_until = NEVER;
        world.process(ONE).drain(PEER_TIMEOUT, now);
        world.run_for(HEARTBEAT);
        send(world, TWO, 1);
        flush(world, TWO, Duration::MAX);
        result_within(world, ROUND_TRIP).unwrap();
    });
}

#[test]
fn a_flush_outlasts_a_long_outage() {
    with_new_sender(|world| {
        world.kill(TWO, NEVER);
        send(world, TWO, 1);
        flush(world, TWO, Duration::MAX);
        assert_waits(world, PEER_TIMEOUT * 10);
        world.start(TWO);
        result_within(world, HEARTBEAT).unwrap();
    });
}

/// If each flush sent a frame to request an acknowledgement, those frames would delay the awaited
/// messages on a slow link.
#[test]
fn polling_with_flushes_asks_the_peer_only_once() {
    with_new_sender(|world| {
        world.process(TWO).stop_reading();
        send(world, TWO, INBOX + 1);
        world.run_for(HEARTBEAT * 2);
        let before = world.network.traffic.heartbeats;
        for _ in 0..100 {
            flush(world, TWO, Duration::ZERO);
            result_within(world, DELAY).unwrap_err();
        }
        let heartbeats = world.network.traffic.heartbeats - before;
        assert!(heartbeats < 20, "{heartbeats} heartbeats");
    });
}

#[test]
fn a_flush_waits_for_a_dropped_outbox_and_through_a_clean_restart() {
    with_new_sender(|world| {
        world.process(TWO).stop_reading();
        send(world, TWO, INBOX * 3);
        world.leave_one(ONE);
        flush(world, TWO, Duration::MAX);
        assert_waits(world, HEARTBEAT);
        end(world, TWO, Ending::Shutdown);
        world.expect_within(LINGER, |world| has_ended(world, TWO));
        world.start(TWO);
        result_within(world, HEARTBEAT).unwrap();
    });
}

#[test]
fn later_messages_do_not_hold_up_a_flush() {
    with_new_sender(|world| {
        // The earlier and the later messages leave the outbox at the same time.
        block_outbox_for(world, HEARTBEAT * 2);
        world.process(TWO).stop_reading();
        send(world, TWO, INBOX);
        flush(world, TWO, Duration::MAX);
        assert_waits(world, HEARTBEAT);
        send(world, TWO, 100);
        flush(world, TWO, Duration::MAX);
        result_within(world, HEARTBEAT * 2).unwrap();
        assert_waits(world, PEER_TIMEOUT);
    });
}

#[test]
fn a_flush_ignores_other_peers_and_messages_with_or_return() {
    with_new_sender(|world| {
        world.kill(THREE, NEVER);
        world.process(TWO).stop_reading();
        send(world, THREE, 1);
        send(world, TWO, 1);
        for _ in 0..100 {
            world.send(ONE, Envelope::to(TWO, vec![0; LENGTH]).or_return());
        }
        flush(world, TWO, Duration::MAX);
        result_within(world, HEARTBEAT).unwrap();

        let now = world.now;
        world.process(ONE).change(THREE, Change::Remove(NEVER), now);
        flush(world, TWO, Duration::ZERO);
        result_within(world, DELAY).unwrap();
    });
}

#[test]
fn the_removal_of_the_peer_releases_a_flush_and_fails_those_after_its_return() {
    with_new_sender(|world| {
        world.process(TWO).stop_reading();
        send(world, TWO, INBOX + 1);
        flush(world, TWO, Duration::MAX);
        assert_waits(world, HEARTBEAT);
        let now = world.now;
        world.process(ONE).change(TWO, Change::Remove(now), now);
        assert_eq!(result_within(world, DELAY), Err(FlushError::NoSuchPeer { pid: TWO }));

        world.run_for(HEARTBEAT);
        for _ in 0..2 {
            flush(world, TWO, Duration::MAX);
            let error = result_within(world, DELAY).unwrap_err();
            assert_matches!(error, FlushError::Lost { .. });
        }
    });
}

#[test]
fn many_flushes_do_not_delay_a_drain_whose_timeout_releases_them() {
    with_new_sender(|world| {
        world.process(TWO).stop_reading();
        world.process(ONE).stop_reading();
        send(world, TWO, INBOX + 1);
        for _ in 0..1_000 {
            flush(world, TWO, Duration::MAX);
        }
        let now = world.now;
        world.process(ONE).app.busy_until = NEVER;
        world.process(ONE).drain(HEARTBEAT, now);
        let timed_out = FlushError::Lost { pid: TWO, losses: vec![Loss::DrainTimedOut] };
        assert_eq!(result_within(world, HEARTBEAT + DELAY), Err(timed_out));
        assert_eq!(world.process(ONE).app.flushing.results.len(), 999);
    });
}

#[test]
fn a_flush_that_times_out_names_a_wrong_url_from_the_start() {
    with_quiet_servers_of(plan, |world| {
        start_anew(world, ONE);
        let now = world.now;
        world.process(ONE).change(TWO, Change::Reroute(Url::ClosedPort), now);
        world.run_for(DELAY);
        world.start(TWO);
        send(world, TWO, 1);
        flush(world, TWO, HEARTBEAT);
        let error = result_within(world, HEARTBEAT + DELAY).unwrap_err().to_string();
        assert!(error.contains("it runs, but connections are refused"), "{error}");
    });
}
