//! Tests finite programs: either every message is delivered, or some server reports a loss.
//!
//! Each process checks that its own report names every message that it did not deliver, and every
//! peer whose messages it did not all receive. In addition, the tests here check that all programs
//! end, and that the reports are empty unless something has really gone wrong.

use std::time::Duration;

use fastrand::Rng;

use super::faults::Fault;
use super::plan::{HEARTBEAT, LINGER, PEER_TIMEOUT, Plan, pick, up_to};
use super::process::{Program, Recipe};
use super::runner::{run_seeds, seeds};
use super::world::World;
use crate::id::Pid;
use crate::link::OnOutage;
use crate::message::Recipient;
use crate::tests::sim::audit::endings::Ended;
use crate::threads::stop::ending::Ending;
use crate::transport::memory::network::NetworkRoute;

/// The most messages that a program creates. Messages that it only passes on do not count.
const MAX_MESSAGES: usize = 12;

/// The faults that can hit a program from outside.
const FAULTS: [Fault; 10] = [
    Fault::PartitionOneWay,
    Fault::Partition,
    Fault::Isolate,
    Fault::Stall,
    Fault::Reset,
    Fault::Blackhole,
    Fault::Kill,
    Fault::Suspend,
    Fault::StopReading,
    Fault::ShutDown,
];

/// The pattern in which the servers send to each other.
#[derive(Clone, Copy)]
enum Shape {
    AllToAll,
    /// All servers send to the last one.
    FanIn,
    /// The first server sends to all others.
    FanOut,
    /// Each server receives messages from the previous server, and passes them on to the next.
    Pipeline,
}

/// Gives each server a program. The program ends its server with one of `endings`, and takes up to
/// `slowness` for each message that it reads.
fn install_programs(world: &mut World, endings: &[Ending], slowness: Duration) {
    let shapes = [Shape::AllToAll, Shape::FanIn, Shape::FanOut, Shape::Pipeline];
    let shape = pick(&mut world.rng, &shapes);
    let last = world.plan.servers;
    // Unless the plan has a `chunk` size, a server's limit on messages can be as low as 120 bytes.
    let largest = if world.plan.chunk.is_some() { 2_000 } else { 100 };
    for number in 1..=last {
        let own = world.rng.usize(..=MAX_MESSAGES);
        let next = Recipient::Peer(Pid::new(number + 1));
        let (recipe, to, messages) = match shape {
            Shape::AllToAll => (Recipe::Exchange, Recipient::Broadcast, own),
            Shape::FanIn if number < last => (Recipe::Source, Pid::new(last).into(), own),
            Shape::FanOut if number == 1 => (Recipe::Source, Recipient::Broadcast, own),
            Shape::Pipeline if number == 1 => (Recipe::Source, next, own),
            Shape::Pipeline if number < last => {
                (Recipe::Worker { source: Pid::new(number - 1) }, next, 0)
            }
            _ => (Recipe::Exchange, Recipient::Broadcast, 0),
        };
        let ending = pick(&mut world.rng, endings);
        let slowness = pick(&mut world.rng, &[Duration::ZERO, slowness / 20, slowness]);
        let program = Program { recipe, to, messages, largest, ending, slowness, is_done: false };
        world.programs.insert(Pid::new(number), program);
    }
}

/// Ends the faults, and checks that all programs end.
fn run_to_the_end(world: &mut World) {
    world.end_faults();
    let slowest = world.programs.values().map(|program| program.slowness).max().unwrap();
    let messages = MAX_MESSAGES as u32 * world.plan.servers * 4;
    let waits = (PEER_TIMEOUT + LINGER * 2) * world.plan.servers;
    world.end_within(slowest * messages + waits + HEARTBEAT * 10);
}

fn has_losses(world: &World) -> bool {
    world.audit.endings.ended.values().any(|ended| !ended.losses.is_empty())
}

#[track_caller]
fn assert_nothing_lost(world: &World) {
    assert!(!has_losses(world), "{:#?}", world.audit.endings.ended);
    world.audit.check_all_delivered();
}

/// Keeps the plan's random network, and draws some of the `FAULTS` that hit a program from outside.
#[expect(clippy::needless_pass_by_value, reason = "`World::new` expects this signature")]
fn with_any_faults(plan: Plan, rng: &mut Rng) -> Plan {
    let faults = FAULTS.into_iter().filter(|_| rng.u32(..3) == 0).collect();
    Plan {
        faults,
        idle_timeout: None,
        questions: false,
        chunk: pick(rng, &[None, Some(1_200)]),
        ..plan
    }
}

/// A network that works, on which some servers start up to 3 s late.
fn without_faults(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        faults: Vec::new(),
        longest_fault: Duration::from_secs(3),
        clock_jumps: false,
        loss: 0,
        detours: 0,
        rate: None,
        ..with_any_faults(plan, rng)
    }
}

/// Returns a plan whose faults are so short that no server counts as lost.
fn with_short_faults(plan: Plan, rng: &mut Rng) -> Plan {
    let plan = Plan { loss: plan.loss.min(2), detours: plan.detours, ..without_faults(plan, rng) };
    // If frames are overtaken in both directions, their delays can add up to a whole peer timeout
    // without a confirmation. That counts as an outage, in which an outbox rightly returns messages
    // unless it uses `OnOutage::Wait`.
    let on_outage = if plan.detours > 0 { Some(OnOutage::Wait) } else { plan.on_outage };
    // Limit how late a server starts, so that no message for it is given up. With `OnOutage::Wait`,
    // messages are given up after 10 s, when the server counts as lost. With other options, it can
    // happen after 5 s, when the server counts as absent. The limit is lower than these times,
    // because the test may also cut a route for 2 s, and contact resumes only with the next
    // heartbeat.
    let waits = on_outage == Some(OnOutage::Wait);
    let longest_fault = Duration::from_secs(if waits { 6 } else { 3 });
    Plan { faults: vec![Fault::StopReading], longest_fault, on_outage, ..plan }
}

/// Makes the windows so large that only the number of messages limits an inbox. Reading one message
/// then always makes space for another.
fn with_large_windows(plan: Plan, rng: &mut Rng) -> Plan {
    Plan { servers: 2, window: Some(60_000), ..without_faults(plan, rng) }
}

fn with_clean_restarts(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        faults: vec![Fault::ShutDown],
        fault_interval: Duration::from_secs(4),
        on_outage: Some(OnOutage::Wait),
        late_starts: false,
        ..without_faults(plan, rng)
    }
}

/// Waits until a server begins to end, and then cuts a random route for up to `longest`. This may
/// lose that server's goodbye, or its last acknowledgement.
fn lose_a_goodbye(world: &mut World, longest: Duration) {
    world.run_until_a_server_ends(LINGER * 4);
    let delay = up_to(&mut world.rng, world.plan.delay * 4);
    world.run_for(delay);
    let from = world.rng.u32(..world.plan.servers);
    let to = (from + world.rng.u32(1..world.plan.servers)) % world.plan.servers;
    let outage = up_to(&mut world.rng, longest);
    world
        .network
        .cut(NetworkRoute { from: Pid::new(from + 1), to: Pid::new(to + 1) }, world.now + outage);
    world.run_for(outage);
}

#[test]
fn programs_end_under_any_faults_and_report_what_they_did_not_deliver() {
    run_seeds(seeds(), |seed| {
        let mut world = World::new(seed, with_any_faults);
        let endings = [Ending::Finish, Ending::Finish, Ending::Drop, Ending::Shutdown];
        install_programs(&mut world, &endings, HEARTBEAT);
        lose_a_goodbye(&mut world, LINGER * 3);
        world.run_with_faults();
        run_to_the_end(&mut world);
        if !has_losses(&world) && world.audit.endings.crashes.is_empty() {
            world.audit.check_all_delivered();
        }
    });
}

#[test]
fn finish_succeeds_despite_slow_readers_late_starts_and_a_lost_goodbye() {
    run_seeds(seeds(), |seed| {
        let mut world = World::new(seed, with_short_faults);
        // Only a few seeds get a reader that can take longer than the linger time for one message,
        // because simulating it takes many turns.
        let slowness = if seed % 20 == 0 { LINGER * 2 } else { HEARTBEAT / 2 };
        install_programs(&mut world, &[Ending::Finish], slowness);
        lose_a_goodbye(&mut world, HEARTBEAT * 2);
        world.run_with_faults();
        run_to_the_end(&mut world);
        // A server does not wait for a late peer if it has only a goodbye for that peer. So require
        // that nothing is lost only if each server has heard from all of its peers.
        let peers = world.plan.servers as usize - 1;
        if world.audit.endings.ended.values().all(|ended| ended.receivers.len() == peers) {
            assert_nothing_lost(&world);
        }
    });
}

#[test]
fn a_dropped_server_delivers_everything_to_a_reader_that_makes_progress() {
    run_seeds(seeds() / 10, |seed| {
        let mut world = World::new(seed, with_large_windows);
        install_programs(&mut world, &[Ending::Drop], LINGER * 3 / 4);
        world.run_with_faults();
        run_to_the_end(&mut world);
        world.audit.check_all_delivered();
    });
}

/// Returns whether `peer` may count the server `pid` as lost, although each restart of `pid` was
/// quick. Several restarts can add up to one long absence, if `peer` does not notice the processes
/// in between. A process counts as noticed if it has run long enough to make contact with `peer`,
/// or has received a message from `peer`.
fn was_away_for_the_linger_time(world: &World, pid: Pid, peer: Pid) -> bool {
    let three_round_trips = world.plan.delay * 6;
    let mut processes = world.audit.endings.ended.values().filter(|ended| ended.pid == pid);
    let mut away_since = processes.next().expect("each server has run").exited_at;
    for process in processes {
        let back_at = process.started_at + three_round_trips;
        if back_at >= away_since + LINGER {
            return true;
        }
        if process.closed_at > back_at || process.senders.contains(&peer) {
            away_since = process.exited_at;
        }
    }
    false
}

#[test]
fn finish_succeeds_despite_clean_restarts() {
    run_seeds(seeds() / 2, |seed| {
        let mut world = World::new(seed, with_clean_restarts);
        install_programs(&mut world, &[Ending::Finish], HEARTBEAT / 2);
        world.run_with_faults();
        run_to_the_end(&mut world);

        let ended = &world.audit.endings.ended;
        // A shutdown that reports losses has given up messages that its peers had not acknowledged.
        let is_cut_short =
            |stopped: &Ended| stopped.ending == Ending::Shutdown && !stopped.losses.is_empty();
        // A server that has finished may never have heard the last process of a peer, because a
        // restarted process does not hear the servers that ended before it started.
        let has_missed_a_restart = |finished: &Ended| {
            let mut others = ended.iter().filter(|(_, other)| other.pid != finished.pid);
            let is_later = |(id, other): (_, &Ended)| {
                finished.receivers.get(&other.pid).is_none_or(|known| known < id)
            };
            finished.ending != Ending::Shutdown && others.any(is_later)
        };
        let is_lost = |pid| {
            let mut peers = world.plan.pids().filter(|peer| *peer != pid);
            peers.any(|peer| was_away_for_the_linger_time(&world, pid, peer))
        };
        let is_any_lost = world.plan.pids().any(is_lost);
        if !is_any_lost && !ended.values().any(|it| is_cut_short(it) || has_missed_a_restart(it)) {
            assert_nothing_lost(&world);
        }
    });
}
