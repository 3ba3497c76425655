//! Tests stops in difficult conditions: the application is careless, or a peer is away or does not
//! read.
//!
//! Each process checks for itself that it keeps its deadline and does not give up too early
//! (`process/ending.rs`), and that it tells its application what it has lost (`process/books.rs`).

use std::time::Duration;

use fastrand::Rng;

use super::endings::{end, has_ended, with_quiet_servers};
use super::faults::Fault;
use super::id::ProcessId;
use super::plan::{HEARTBEAT, LINGER, NEVER, Plan, pick, up_to};
use super::runner::{run_seeds, seeds};
use super::services::{DRAIN_TIMEOUT, drain};
use super::world::World;
use crate::id::Pid;
use crate::threads::stop::ending::Ending;
use crate::transport::memory::network::NetworkRoute;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

/// Returns a plan in which the applications stop reading before their inbox has ended, and drain,
/// drop or end their server at any moment.
fn with_careless_applications(plan: Plan, rng: &mut Rng) -> Plan {
    let inbox = plan.inbox;
    let mut plan = plan.with_clean_restarts(rng);
    plan.faults.extend([Fault::Drain, Fault::Drain, Fault::StopReading, Fault::Panic]);
    plan.faults.push(pick(rng, &[Fault::PartitionOneWay, Fault::Suspend, Fault::Kill]));
    Plan { inbox, ..plan }
}

#[test]
fn careless_applications_are_told_what_they_lose() {
    run_seeds(seeds(), |seed| {
        let mut world = World::new(seed, with_careless_applications);
        world.run_with_faults();
        world.end_faults();
        world.run_for(Duration::ZERO);
        // Finally, all servers stop at the same time, and no application reads any more.
        let timeout = up_to(&mut world.rng, LINGER * 2);
        for process in &mut world.processes {
            let endings = [Ending::Finish, Ending::Drop, Ending::Shutdown, Ending::Panic];
            process.stop_reading();
            if world.rng.bool() {
                process.drain(timeout, world.now);
            }
            process.end_server(pick(&mut world.rng, &endings), world.now);
            process.drain(timeout, world.now);
        }
        world.end_within(LINGER * 4);
    });
}

/// Makes server 2 stop reading, and lets server 1 send until three messages no longer fit into the
/// inbox of server 2. Returns the id of server 1's process.
fn overfill_inbox(world: &mut World) -> ProcessId {
    let sender = world.process(ONE).id;
    world.process(TWO).stop_reading();
    while world.audit.pending(sender, TWO) < 3 {
        world.process(ONE).write_to(TWO);
        world.run_for(HEARTBEAT / 5);
    }
    sender
}

/// Stops server 2, and then lets server 1 send it a message. Returns the id of server 1's process.
fn send_to_stopped_peer(world: &mut World) -> ProcessId {
    drain(world, TWO, DRAIN_TIMEOUT);
    world.expect_within(HEARTBEAT, |world| has_ended(world, TWO));
    world.process(ONE).write_to(TWO);
    world.run_for(HEARTBEAT / 10);
    let sender = world.process(ONE).id;
    assert_eq!(world.audit.pending(sender, TWO), 1);
    sender
}

#[track_caller]
fn expect_delivery(world: &mut World, sender: ProcessId) {
    world.expect_within(LINGER * 2, |world| has_ended(world, ONE));
    assert_eq!(world.audit.pending(sender, TWO), 0);
}

#[test]
fn a_stop_waits_for_a_restart_however_long_the_peer_has_been_away() {
    with_quiet_servers(|world| {
        let sender = send_to_stopped_peer(world);
        let absence = up_to(&mut world.rng, LINGER * 3);
        world.run_for(absence);
        drain(world, ONE, DRAIN_TIMEOUT);
        world.run_for(LINGER / 2);
        world.start(TWO);
        expect_delivery(world, sender);
    });
}

/// A server can hear a peer without reaching it if the peer has moved to another machine, and its
/// host name still resolves to the old address.
#[test]
fn a_stop_waits_for_a_peer_that_it_hears_but_cannot_reach_yet() {
    with_quiet_servers(|world| {
        let sender = send_to_stopped_peer(world);
        world.network.cut(NetworkRoute { from: ONE, to: TWO }, world.now + LINGER * 3);
        world.start(TWO);
        drain(world, ONE, DRAIN_TIMEOUT);
        world.run_for(LINGER * 3);
        expect_delivery(world, sender);
    });
}

#[test]
fn a_stop_waits_for_a_reader_that_pauses_for_longer_than_the_linger_time() {
    with_quiet_servers(|world| {
        let sender = overfill_inbox(world);
        drain(world, ONE, DRAIN_TIMEOUT);
        world.run_for(LINGER * 2);
        for _ in 0..3 {
            let reader = world.newest(TWO).unwrap();
            world.processes[reader].read(1, &mut world.audit);
            world.run_for(HEARTBEAT / 5);
        }
        expect_delivery(world, sender);
    });
}

#[test]
fn a_peer_that_dies_costs_a_stop_only_the_linger_time() {
    with_quiet_servers(|world| {
        overfill_inbox(world);
        drain(world, ONE, DRAIN_TIMEOUT);
        world.run_for(HEARTBEAT * 2);
        world.kill(TWO, NEVER);
        world.expect_within(LINGER + HEARTBEAT, |world| !world.is_up(ONE, TWO));
        world.end_within(LINGER + HEARTBEAT / 10);
    });
}

#[test]
fn servers_that_stop_together_wait_for_each_other_only_for_the_linger_time() {
    with_quiet_servers(|world| {
        let one = overfill_inbox(world);
        drain(world, ONE, DRAIN_TIMEOUT);
        world.run_for(HEARTBEAT / 5);
        let two = world.process(TWO).id;
        world.process(TWO).write_to(ONE);
        world.run_for(HEARTBEAT / 5);
        drain(world, TWO, DRAIN_TIMEOUT);
        world.end_within(LINGER + HEARTBEAT / 2);
        assert!(world.audit.pending(one, TWO) > 0 && world.audit.pending(two, ONE) > 0);
    });
}

#[test]
fn a_suspension_uses_up_neither_the_timeout_nor_the_wait_for_a_restart() {
    with_quiet_servers(|world| {
        let sender = overfill_inbox(world);
        drain(world, ONE, LINGER * 3);
        world.run_for(LINGER);
        end(world, TWO, Ending::Shutdown);
        world.expect_within(HEARTBEAT, |world| has_ended(world, TWO));
        let now = world.now;
        world.process(ONE).suspend(now + LINGER * 4, now);
        world.run_for(LINGER * 4 + HEARTBEAT);
        world.start(TWO);
        expect_delivery(world, sender);
    });
}

#[test]
fn a_suspension_does_not_use_up_the_time_for_handling_the_inbox() {
    with_quiet_servers(|world| {
        world.process(ONE).app.busy_until = NEVER;
        drain(world, ONE, LINGER * 3);
        world.run_for(LINGER);
        let now = world.now;
        world.process(ONE).suspend(now + LINGER * 4, now);
        world.run_for(LINGER * 5);
        assert!(!has_ended(world, ONE));
        world.expect_within(LINGER + HEARTBEAT, |world| has_ended(world, ONE));
    });
}

#[test]
fn heartbeats_to_a_stuck_peer_cost_a_stop_only_one_interval() {
    with_quiet_servers(|world| {
        let sender = world.process(ONE).id;
        world.process(ONE).app.never_waits = true;
        world.process(TWO).stop_reading();
        while world.audit.pending(sender, TWO) == 0 {
            world.process(ONE).app.extra_writes = 5;
            world.run_for(HEARTBEAT / 2);
        }
        drain(world, ONE, DRAIN_TIMEOUT);
        // An inbox that has reached its byte limit still accepts an envelope now and then. That
        // counts as progress, so the stop may go on for as long as the number of pending envelopes
        // falls.
        while !has_ended(world, ONE) {
            let pending = world.audit.pending(sender, TWO);
            world.run_for(HEARTBEAT * 2);
            assert!(has_ended(world, ONE) || world.audit.pending(sender, TWO) < pending);
        }
    });
}

#[test]
fn a_panic_does_not_use_the_timeout_of_its_drain() {
    with_quiet_servers(|world| {
        overfill_inbox(world);
        drain(world, ONE, DRAIN_TIMEOUT);
        end(world, ONE, Ending::Panic);
        world.expect_within(LINGER + HEARTBEAT / 10, |world| has_ended(world, ONE));
    });
}

#[test]
fn a_drain_bounds_a_finish_that_is_under_way() {
    with_quiet_servers(|world| {
        let sender = overfill_inbox(world);
        end(world, ONE, Ending::Finish);
        world.run_for(HEARTBEAT);
        drain(world, ONE, HEARTBEAT);
        world.expect_within(HEARTBEAT * 2, |world| has_ended(world, ONE));
        assert!(world.audit.pending(sender, TWO) > 0);
    });
}

/// Server 2 only receives. It is draining and has an unread message when server 1 finishes. If its
/// inbox then disconnected by itself, server 2 would assume that the application still reads the
/// message, and would not report `Loss::Unread`. So the inbox must stay open until the shutdown.
#[test]
fn the_inbox_of_a_draining_sink_does_not_end_when_its_source_finishes() {
    with_quiet_servers(|world| {
        world.leave_one(TWO);
        world.process(TWO).stop_reading();
        world.process(ONE).write_to(TWO);
        world.run_for(HEARTBEAT);
        let sink = world.process(TWO).id;
        world.process(TWO).app.busy_until = NEVER;
        drain(world, TWO, DRAIN_TIMEOUT);
        world.run_for(HEARTBEAT / 10);
        end(world, ONE, Ending::Finish);
        world.run_for(HEARTBEAT);

        end(world, TWO, Ending::Shutdown);
        world.end_within(HEARTBEAT);
        assert!(!world.audit.endings.ended[&sink].is_quiet);
    });
}
