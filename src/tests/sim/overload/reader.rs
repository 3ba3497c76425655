//! The reader of server 2 is slower than its senders.

use std::time::Duration;

use fastrand::Rng;

use super::cluster::{Cluster, Line, Measurement, ONE, THREE, TWO};
use super::flow::{Channel, Traffic};
use super::{
    CALLS, MAX_BATCH, MIN_FRAME, PROBE_INTERVAL, draw_line, draw_traffic, flood_all_streams,
    lengthen, run_with_fault,
};
use crate::tests::fixtures::ms;
use crate::tests::sim::plan::pick;
use crate::tests::sim::runner::{run_seeds, seeds};

/// Checks that no message waits for more than its way over the line, and its turn at the inbox.
#[track_caller]
fn check_turns(measurement: &Measurement, line: Line, pace: Duration) {
    let round_trip = measurement.longest_transit + line.round_trip;
    // A stream takes turns with the others of its server, and that server with the other one.
    let turns = 2 * measurement.flows.len();
    for (traffic, outcome) in &measurement.flows {
        let payload = if traffic.is_flood() { MAX_BATCH } else { traffic.bytes };
        // At worst, a stream gets one of the smallest frames for each round trip.
        let round_trips = 1 + payload.div_ceil(MIN_FRAME) as u32;
        let travel = round_trip * round_trips;
        let limit = turns + travel.div_duration_f64(pace) as usize;
        if traffic.to == TWO {
            assert!(outcome.most_overtakers <= limit, "{traffic:?} has {outcome:?}, over {limit}");
        } else {
            // These are calls of the slow reader, whose answers bypass its inbox.
            assert!(outcome.longest_standstill <= travel * 2, "{traffic:?} has {outcome:?}");
        }
    }
}

#[test]
fn a_message_waits_only_for_what_the_inbox_holds_and_for_its_turn() {
    run_seeds(seeds() / 2, |seed| {
        let mut rng = Rng::with_seed(seed);
        let line = draw_line(&mut rng);
        let pace = ms(pick(&mut rng, &[20, 100]));
        let mut cluster = Cluster::new(seed, line, pick(&mut rng, &[1, 4, 16]));
        for traffic in draw_traffic(line, &mut rng) {
            cluster.start(traffic);
        }
        // A reader that is quick at first lets the congestion window grow.
        if rng.bool() {
            cluster.server(TWO).pace = pace;
        }
        run_with_fault(&mut cluster, line, &mut rng);
        cluster.server(TWO).pace = pace;
        cluster.run_for(ms(2_000));

        let measurement = cluster.measure(PROBE_INTERVAL);
        check_turns(&measurement, line, pace);
    });
}

#[test]
fn all_streams_and_both_servers_take_turns_at_a_full_inbox() {
    let line = Line::new(200, ms(2));
    let pace = ms(20);
    // A turn ends in the middle of a batch, or with a message that has travelled alone.
    for bytes in [1_000, 200_000] {
        let mut cluster = Cluster::new(0, line, 4);
        cluster.server(TWO).pace = pace;
        for traffic in flood_all_streams(bytes) {
            // Large answers would only cost time.
            if traffic.to == TWO {
                cluster.start(traffic);
            }
        }
        cluster.start(Traffic::flood(THREE, TWO, Channel::Mailbox, bytes));
        cluster.run_for(ms(500));

        let measurement = cluster.measure(ms(2_000));
        check_turns(&measurement, line, pace);
    }
}

/// Each large message enters the inbox at once, and then it is the other server's turn. The sender
/// must still learn that its next message waits.
#[test]
fn calls_pass_large_messages_that_take_turns_with_those_of_another_server() {
    let line = Line::new(200, ms(40));
    let pace = ms(100);
    // The number of envelopes limits the first inbox, and their size the second one.
    for inbox in [4, 4_096] {
        let mut cluster = Cluster::new(0, line, inbox);
        cluster.start(Traffic::flood(ONE, TWO, Channel::Mailbox, 140_000));
        cluster.start(Traffic::flood(THREE, TWO, Channel::Mailbox, 140_000));
        cluster.start(Traffic::light(ONE, TWO, CALLS));
        cluster.run_for(ms(1_500));
        lengthen(&mut cluster, line);
        cluster.server(TWO).pace = pace;
        cluster.run_for(ms(1_000));

        let measurement = cluster.measure(PROBE_INTERVAL + ms(4_000));
        check_turns(&measurement, line, pace);
    }
}

/// One frame for each round trip would be 25 messages per second.
#[test]
fn many_small_messages_and_calls_pass_a_flood_in_each_round_trip() {
    let line = Line::new(50, ms(40));
    let every_10_ms = Traffic::paced(ONE, TWO, Channel::Outbox, 16, ms(10));
    let callers = Traffic { max_open: 32, ..Traffic::paced(ONE, TWO, CALLS, 16, ms(10)) };
    let large_calls = Traffic { bytes: 30_000, ..Traffic::light(ONE, TWO, CALLS) };
    for traffic in [every_10_ms, callers, large_calls] {
        let mut cluster = Cluster::new(0, line, 4);
        cluster.server(TWO).pace = ms(3);
        cluster.start(Traffic::flood(ONE, TWO, Channel::Mailbox, 16));
        cluster.run_for(ms(500));
        let flow = cluster.start(traffic);

        let (_, outcome) = cluster.measure(ms(1_500)).flows[flow];
        let round_trips = 1 + traffic.bytes.div_ceil(MIN_FRAME) as u32;
        assert!(outcome.longest_wait <= line.round_trip * round_trips, "{traffic:?}: {outcome:?}");
    }
}

/// The peer has to store these messages, and a broken connection resends them all.
#[test]
fn five_floods_keep_hardly_more_in_flight_than_one() {
    const BYTES: usize = 1_000;
    let bytes_in_flight = |floods| {
        let mut cluster = Cluster::new(0, Line::new(50, ms(10)), 4);
        cluster.server(TWO).pace = ms(100);
        for _ in 0..floods {
            cluster.start(Traffic::flood(ONE, TWO, Channel::Outbox, BYTES));
        }
        cluster.run_for(ms(2_000));
        let now = cluster.now;
        cluster.server(ONE).stats_of(TWO, now).in_flight as usize * BYTES
    };
    let one = bytes_in_flight(1);
    let five = bytes_in_flight(5);
    assert!(one > 0);
    assert!(five <= one + 5 * 2 * MIN_FRAME, "{five} bytes, and {one} for one flood");
}

/// The peer reports the transit time of the last frame that has requested an acknowledgement. If
/// that were always a small one, it would hide the queue that the bursts of the flood cause.
#[test]
fn small_messages_beside_a_flood_do_not_lengthen_the_queue_on_the_line() {
    let longest_transit = |has_small_messages: bool| {
        let mut cluster = Cluster::new(0, Line::new(10, ms(20)), 16);
        cluster.server(TWO).pace = ms(8);
        cluster.start(Traffic::flood(ONE, TWO, Channel::Mailbox, 4_000));
        if has_small_messages {
            cluster.start(Traffic::paced(ONE, TWO, Channel::Outbox, 16, ms(40)));
        }
        cluster.measure(PROBE_INTERVAL * 3).longest_transit
    };
    let alone = longest_transit(false);
    let beside = longest_transit(true);
    assert!(beside <= alone * 3 / 2, "a frame took {beside:?}, and {alone:?} for the flood alone");
}

/// The line is empty for as long as the reader is slow. If the congestion window grew meanwhile,
/// it would flood the line afterwards.
#[test]
fn a_reader_that_becomes_quick_again_finds_a_short_queue_on_the_line() {
    let line = Line::new(2, ms(4));
    let mut cluster = Cluster::new(0, line, 4);
    cluster.start(Traffic::flood(ONE, TWO, Channel::Mailbox, 1_000));
    cluster.start(Traffic::paced(ONE, TWO, Channel::Outbox, 4_000, ms(100)));
    cluster.run_for(ms(2_000));
    lengthen(&mut cluster, line);
    cluster.server(TWO).pace = ms(40);
    cluster.run_for(PROBE_INTERVAL * 2);

    cluster.server(TWO).pace = Duration::ZERO;
    let transit = cluster.measure(ms(3_000)).longest_transit;
    assert!(transit <= ms(1_000), "a frame took {transit:?}");
}
