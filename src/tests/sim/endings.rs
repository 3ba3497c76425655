//! Tests that an ending waits for a peer no longer than it should.
//!
//! The opposite mistake, giving up too early, is checked in every simulation by
//! `process/promises.rs`.

use std::panic::RefUnwindSafe;

use fastrand::Rng;

use super::plan::{HEARTBEAT, LINGER, NEVER, PEER_TIMEOUT, Plan, pick, up_to};
use super::process::Change;
use super::runner::{run_seeds, seeds};
use super::services::drain;
use super::world::World;
use crate::id::Pid;
use crate::message::Envelope;
use crate::report::Loss;
use crate::threads::stop::ending::Ending;
use crate::time::Time;
use crate::transport::memory::network::NetworkRoute;

const ONE: Pid = Pid::new(1);
const TWO: Pid = Pid::new(2);

const CLOSING_ENDINGS: [Ending; 3] = [Ending::Finish, Ending::Drop, Ending::Shutdown];

/// Runs the scenario with two servers that have exchanged messages, and now send nothing more.
pub(super) fn with_quiet_servers(scenario: impl Fn(&mut World) + RefUnwindSafe + Sync) {
    with_quiet_servers_of(Plan::with_small_inboxes, scenario);
}

/// Works like [`with_quiet_servers`], with another plan.
pub(super) fn with_quiet_servers_of(
    plan: fn(Plan, &mut Rng) -> Plan,
    scenario: impl Fn(&mut World) + RefUnwindSafe + Sync,
) {
    run_seeds(seeds() / 5, |seed| {
        let mut world = World::new(seed, plan);
        world.run_for(HEARTBEAT);
        world.heal();
        world.idle();
        scenario(&mut world);
    });
}

pub(super) fn end(world: &mut World, pid: Pid, ending: Ending) {
    let now = world.now;
    world.process(pid).end_server(ending, now);
}

pub(super) fn has_ended(world: &World, pid: Pid) -> bool {
    world.newest(pid).is_none()
}

/// Replaces both servers with new processes, of which only `running` starts now.
pub(super) fn start_anew(world: &mut World, running: Pid) {
    for pid in [ONE, TWO] {
        world.kill(pid, NEVER);
    }
    world.run_for(HEARTBEAT);
    world.start(running);
}

#[test]
fn finish_waits_for_questions_and_or_return_only_until_the_peer_is_stuck() {
    with_quiet_servers(|world| {
        world.process(TWO).stop_reading();
        let asks = world.rng.bool();
        for _ in 0..30 {
            let app = &mut world.process(ONE).app;
            if asks {
                app.asking.final_questions.insert(TWO, 1);
                app.busy_until = Time::START;
            } else {
                app.never_waits = true;
                app.extra_writes = 3;
            }
            world.run_for(HEARTBEAT / 10);
        }
        let id = world.process(ONE).id;
        world.run_for(HEARTBEAT);
        assert!(world.audit.pending(id, TWO) > 0, "the peer is not stuck");

        end(world, ONE, Ending::Finish);
        // Allow twice the linger time, because the peer may not look stuck at once. An inbox at its
        // byte limit still accepts an envelope now and then, to check whether the application has
        // dropped the inbox. To server 1, that is progress.
        world.expect_within(LINGER * 2, |world| has_ended(world, ONE));
        let losses = &world.audit.endings.ended[&id].losses;
        assert!(!losses.iter().any(|loss| matches!(loss, Loss::Unacknowledged { .. })));
    });
}

#[test]
fn a_peer_that_keeps_restarting_without_hearing_this_server_is_lost() {
    with_quiet_servers(|world| {
        world.network.cut(NetworkRoute { from: ONE, to: TWO }, NEVER);
        world.process(ONE).app.extra_writes = 1;
        world.run_for(HEARTBEAT / 10);
        if world.rng.bool() {
            world.leave_one(ONE);
        } else {
            end(world, ONE, Ending::Finish);
        }
        let deadline = world.now + PEER_TIMEOUT + LINGER * 2;
        while !has_ended(world, ONE) {
            assert!(world.now < deadline, "server 1 still waits");
            world.kill(TWO, NEVER);
            world.start(TWO);
            let lifetime = HEARTBEAT + up_to(&mut world.rng, PEER_TIMEOUT);
            world.run_for(lifetime);
        }
    });
}

/// Server 1 is suspended for a moment, so it learns in one step that a process of server 2 has
/// received messages and has closed its inbox.
#[test]
fn an_ending_waits_for_a_peer_whose_processes_each_take_only_the_first_messages() {
    with_quiet_servers_of(with_an_inbox_for_one_message, |world| {
        end(world, TWO, Ending::Shutdown);
        world.expect_within(HEARTBEAT, |world| has_ended(world, TWO));
        for _ in 0..8 {
            world.send(ONE, Envelope::to(TWO, vec![0; 20]));
        }
        let sender = world.process(ONE).id;
        if world.rng.bool() {
            end(world, ONE, Ending::Finish);
        } else {
            drain(world, ONE, LINGER * 10);
        }
        while world.audit.pending(sender, TWO) > 0 {
            world.run_for(LINGER / 2);
            assert!(!has_ended(world, ONE), "server 1 has given up");
            world.start(TWO);
            world.process(TWO).stop_reading();
            let receiver = world.newest(TWO).unwrap();
            world.expect_within(HEARTBEAT, |world| world.processes[receiver].has_unread());
            let now = world.now;
            world.process(ONE).suspend(now + HEARTBEAT / 2, now);
            end(world, TWO, Ending::Shutdown);
            world.expect_within(HEARTBEAT * 2, |world| has_ended(world, TWO));
        }
    });
}

fn with_an_inbox_for_one_message(plan: Plan, rng: &mut Rng) -> Plan {
    Plan { inbox: 1, outbox: 8, window: Some(8_000), questions: false, ..plan.undisturbed(rng) }
}

#[test]
fn finish_waits_for_the_successor_of_a_peer_that_has_had_the_goodbye() {
    with_quiet_servers(|world| {
        world.leave_one(ONE);
        world.run_for(HEARTBEAT);
        assert!(world.process(TWO).peer_states.has_finished(ONE));
        end(world, TWO, Ending::Shutdown);
        world.expect_within(HEARTBEAT, |world| has_ended(world, TWO));
        end(world, ONE, Ending::Finish);
        world.run_for(LINGER / 2);

        world.start(TWO);
        world.run_for(HEARTBEAT);
        assert!(world.process(TWO).peer_states.has_finished(ONE));
    });
}

#[test]
fn a_drop_does_not_wait_for_a_peer_that_has_stopped() {
    with_quiet_servers(|world| {
        end(world, TWO, Ending::Drop);
        world.expect_within(HEARTBEAT, |world| has_ended(world, TWO));
        world.process(ONE).app.extra_writes = 5;
        world.run_for(HEARTBEAT / 10);
        end(world, ONE, Ending::Drop);
        world.end_within(HEARTBEAT / 10);
    });
}

#[test]
fn no_ending_waits_for_a_peer_that_is_not_running_just_to_say_goodbye() {
    with_quiet_servers(|world| {
        start_anew(world, ONE);
        let lifetime = up_to(&mut world.rng, HEARTBEAT * 3);
        world.run_for(lifetime);
        let ending = pick(&mut world.rng, &CLOSING_ENDINGS);
        end(world, ONE, ending);
        world.end_within(HEARTBEAT / 10);
    });
}

#[test]
fn a_running_peer_hears_the_goodbye_even_if_either_server_has_only_just_started() {
    with_quiet_servers(|world| {
        let [first, second] = pick(&mut world.rng, &[[ONE, TWO], [TWO, ONE]]);
        start_anew(world, first);
        let head_start = up_to(&mut world.rng, HEARTBEAT * 3);
        world.run_for(head_start);
        world.start(second);
        let ending = pick(&mut world.rng, &CLOSING_ENDINGS);
        end(world, ONE, ending);
        world.expect_within(HEARTBEAT, |world| has_ended(world, ONE));
        world.run_for(HEARTBEAT / 10);
        assert!(world.process(TWO).peer_states.has_left(ONE));
    });
}

#[test]
fn a_peer_that_is_removed_and_added_again_has_still_finished() {
    with_quiet_servers(|world| {
        world.leave_one(ONE);
        world.run_for(HEARTBEAT);
        assert!(world.process(TWO).peer_states.has_finished(ONE));
        let now = world.now;
        world.process(TWO).change(ONE, Change::Remove(now), now);
        world.run_for(HEARTBEAT);

        let id = world.process(TWO).id;
        world.leave_one(TWO);
        world.end_within(HEARTBEAT);
        let losses = &world.audit.endings.ended[&id].losses;
        assert!(!losses.contains(&Loss::PeerLost { peer: ONE }));
    });
}

/// After the removal, the link still remembers the peer's last process. It must not mistake that
/// process for one that has just come back.
#[test]
fn a_stopped_peer_that_is_removed_and_added_again_gets_the_linger_time_only_once() {
    with_quiet_servers(|world| {
        end(world, ONE, Ending::Shutdown);
        world.expect_within(HEARTBEAT, |world| has_ended(world, ONE));
        world.run_for(HEARTBEAT);
        let now = world.now;
        world.process(TWO).change(ONE, Change::Remove(now), now);
        world.run_for(HEARTBEAT);

        world.leave_one(TWO);
        world.end_within(PEER_TIMEOUT + LINGER);
    });
}

/// Server 2 removes server 1 and later adds it again. Server 1 rejects the frames that announce
/// this, because it has meanwhile removed server 2. Server 1 then adds server 2 again, and begins
/// to end before the next frame of server 2 arrives.
#[test]
fn servers_that_have_removed_and_added_each_other_deliver_again() {
    run_seeds(seeds() / 5, |seed| {
        let mut world = World::new(seed, Plan::undisturbed);
        world.run_for(HEARTBEAT * 2);
        let start = world.now;
        world.process(TWO).change(ONE, Change::Remove(start + HEARTBEAT), start);
        world.run_for(HEARTBEAT / 2);
        assert!(world.process(ONE).is_removed_by(TWO));
        let now = world.now;
        world.process(ONE).change(TWO, Change::Remove(start + HEARTBEAT * 3), now);
        world.run_for(HEARTBEAT * 2);
        let now = world.now;
        world.process(TWO).suspend(now + HEARTBEAT * 2, now);
        world.run_for(HEARTBEAT);
        assert!(world.process(ONE).lists(TWO) && world.process(TWO).lists(ONE));

        end(&mut world, ONE, Ending::Finish);
        world.run_for(HEARTBEAT / 10);
        assert!(!has_ended(&world, ONE) && !world.process(ONE).is_removed_by(TWO));
        let id = world.process(ONE).id;
        world.end_faults();
        world.expect_within(PEER_TIMEOUT, |world| has_ended(world, ONE));
        assert_eq!(world.audit.pending(id, TWO), 0);
    });
}
