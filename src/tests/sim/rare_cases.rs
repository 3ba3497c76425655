//! Correct behaviour that only one seed in thousands meets, and that the checks must accept.

use std::assert_matches;
use std::time::Duration;

use fastrand::Rng;

use super::plan::{HEARTBEAT, LINGER, NEVER, Plan};
use super::process::Change;
use super::site::{ONE, TWO};
use super::world::World;
use crate::link::{FrameSizes, OnOutage};
use crate::no_answer::NoAnswer;
use crate::threads::ending::Ending;
use crate::transport::memory::network::Route;

fn two_servers(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        delay: Duration::from_millis(1),
        frames: FrameSizes::DEFAULT,
        window: Some(600),
        on_outage: Some(OnOutage::Linger),
        outbox: 1,
        extra_outboxes: false,
        questions: false,
        flushes: false,
        ..plan.undisturbed(rng)
    }
}

fn connected() -> World {
    let mut world = World::new(0, two_servers);
    world.run_for(HEARTBEAT);
    world.heal();
    world
}

/// Lets each server send more than its window holds.
fn fill_windows(world: &mut World) {
    for _ in 0..20 {
        for process in &mut world.processes {
            process.app.extra_writes = 5;
        }
        world.run_for(HEARTBEAT / 20);
    }
}

/// Returns how many heartbeats two servers send in ten intervals, if both have closed their inboxes
/// and hold messages for each other.
fn heartbeats_beside_closed_inboxes(prepare: impl FnOnce(&mut World)) -> u64 {
    let mut world = connected();
    prepare(&mut world);
    for process in &mut world.processes {
        process.drop_inbox(&mut world.audit, world.now);
    }
    fill_windows(&mut world);
    world.idle();
    world.network.traffic.heartbeats
}

#[test]
fn a_link_that_withdraws_a_goodbye_may_send_two_frames_per_heartbeat() {
    let open = heartbeats_beside_closed_inboxes(|_| {});
    let resumed = heartbeats_beside_closed_inboxes(|world| {
        for (pid, peer) in [(ONE, TWO), (TWO, ONE)] {
            let now = world.now;
            world.process(pid).change(peer, Change::Remove(now), now);
            world.run_for(HEARTBEAT);
        }
    });
    assert!(open <= 30 && resumed > 30, "{open} and {resumed} heartbeats");
}

#[test]
fn an_outbox_waits_the_linger_time_for_a_peer_that_has_just_exited() {
    let mut world = connected();
    let now = world.now;
    world.process(TWO).end_server(Ending::Shutdown, now);
    world.expect_within(HEARTBEAT, |world| world.newest(TWO).is_none());
    let exited_at = world.now;
    fill_windows(&mut world);
    world.heal();
    assert!(world.now >= exited_at + LINGER - HEARTBEAT, "the outbox has not waited");
}

#[test]
fn an_oversized_question_fails_if_its_peer_comes_up_leaves_and_returns_in_one_turn() {
    let mut world = World::new(0, |plan, rng| Plan { questions: true, ..two_servers(plan, rng) });
    world.end_faults();
    // Server 1 will read all frames of server 2 at once.
    let route = Route { from: TWO, to: ONE };
    world.network.network.line(route).faults.stalled_until = world.now + HEARTBEAT;
    world.run_for(HEARTBEAT / 10);

    let asker = world.newest(ONE).unwrap();
    let asker = &mut world.processes[asker];
    let oversized = asker.limits.max_message as usize + 1;
    let call = asker.ask(vec![TWO], oversized, NEVER, &mut world.audit);
    let now = world.now;
    world.process(TWO).change(ONE, Change::Remove(now), now);
    world.run_for(HEARTBEAT);

    assert_matches!(
        world.audit.questions.failures[..],
        [(id, NoAnswer::PeerGone { may_have_run: false, .. })] if id == call
    );
}
