//! Tests how long messages, calls and events wait beside traffic that overloads a reader or a line.
//!
//! The servers of a [`World`](super::world::World) have tiny send windows, so their congestion
//! windows are rarely the limit. Their runs are also short, because each step is audited. The
//! servers here have the real limits, and run for longer than a [`PROBE_INTERVAL`]. Their traffic
//! never ends, and their slow readers stay slow.
//!
//! These tests measure waits instead of checking the guarantees, and have no restarts or changes of
//! the cluster. They check that:
//!
//! - beside floods to a slow reader, a message is overtaken only while it travels or awaits its
//!   turn at the inbox, and answers keep the rate of the line ([`reader`]);
//! - on a full line, each flood gets at least half of its share, light traffic waits for at most
//!   three round trips (including the time in the line's queue), and congestion control does not
//!   get stuck in a probe ([`line`]);
//! - events arrive in time under steady traffic, and so does a message whose only frame was lost
//!   ([`events`]).
//!
//! Scripted cases and random mixes cannot prove that no other mix starves a stream. The simulated
//! line also lacks TCP's own congestion control.

mod cluster;
mod events;
mod flow;
mod line;
mod reader;

use std::time::Duration;

use fastrand::Rng;

use self::cluster::{Cluster, Line, ONE, THREE, TWO};
use self::flow::{Channel, Traffic};
use super::plan::pick;
use crate::link::FrameSizes;
use crate::message::MIN_SINGLE;
use crate::tests::fixtures::ms;
use crate::transport::memory::network::NetworkRoute;

/// The time between two *probes*. In a probe, congestion control shrinks its window in order to
/// measure the delay of the empty line.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

const MIN_FRAME: usize = FrameSizes::DEFAULT.min;

/// The largest payload of a flood, in bytes.
const MAX_BATCH: usize = 2 * MIN_SINGLE;

/// The channel for calls that have small answers.
const CALLS: Channel = Channel::Asker { answer: 16 };

fn draw_line(rng: &mut Rng) -> Line {
    Line::new(pick(rng, &[2, 10, 50]), ms(pick(rng, &[2, 10, 40])))
}

/// Returns a random mix of traffic to server 2. Server 1 sends at least one flood and one light
/// flow, in randomly chosen streams.
fn draw_traffic(line: Line, rng: &mut Rng) -> Vec<Traffic> {
    // Scale the small messages with the line's rate. Smaller ones would only slow the test down.
    let small = line.bytes_per_second() as usize / 2_000;
    let sizes = [small, 30_000, 200_000];
    let mut channels = [Channel::Mailbox, Channel::Outbox, Channel::Outbox, Channel::Outbox, CALLS];
    rng.shuffle(&mut channels);
    let floods = rng.usize(1..=3);

    let mut traffic = Vec::new();
    for (at, channel) in channels.into_iter().enumerate() {
        if at < floods {
            traffic.push(Traffic::flood(ONE, TWO, channel, pick(rng, &sizes)));
        } else if at == floods || rng.bool() {
            traffic.push(Traffic::light(ONE, TWO, channel));
        }
    }
    let large_answers = Channel::Asker { answer: pick(rng, &sizes[1..]) };
    match rng.u32(..3) {
        0 => traffic.push(Traffic::flood(TWO, ONE, large_answers, 16)),
        1 => traffic.push(Traffic::light(TWO, ONE, CALLS)),
        _ => {}
    }
    match rng.u32(..3) {
        0 => traffic.push(Traffic::flood(THREE, TWO, Channel::Mailbox, pick(rng, &sizes))),
        1 => traffic.push(Traffic::light(THREE, TWO, CALLS)),
        _ => {}
    }
    // The order decides which outbox gets which stream.
    rng.shuffle(&mut traffic);
    traffic
}

/// Returns a flood for each of the eight streams from server 1 to server 2.
fn flood_all_streams(bytes: usize) -> Vec<Traffic> {
    let mut traffic = vec![Traffic::flood(ONE, TWO, Channel::Outbox, bytes); 5];
    traffic.push(Traffic::flood(ONE, TWO, Channel::Mailbox, bytes));
    traffic.push(Traffic::flood(ONE, TWO, CALLS, bytes));
    traffic.push(Traffic::flood(TWO, ONE, Channel::Asker { answer: 200_000 }, 16));
    traffic
}

/// Runs for a second, in which the connection from server 1 to server 2 may break or lose frames.
fn run_with_fault(cluster: &mut Cluster, line: Line, rng: &mut Rng) {
    let route = NetworkRoute { from: ONE, to: TWO };
    cluster.run_for(ms(700));
    match rng.u32(..4) {
        0 => cluster.network.reset(route, 1.0),
        1 => cluster.network.line(route).faults.loss = 0.3,
        _ => {}
    }
    cluster.run_for(ms(300));
    lengthen(cluster, line);
}

/// Adds a little delay to all lines, so that congestion control has to run its probes in full.
///
/// A probe is postponed or ended whenever a frame is as fast as the fastest one so far. That can
/// happen by luck in the simulation, whereas on a real network, clock drift can prevent it.
fn lengthen(cluster: &mut Cluster, line: Line) {
    cluster.set_lines(Line { round_trip: line.round_trip + ms(4), ..line });
}
