//! Reproduces correct behaviour that only one random seed in thousands produces. These tests ensure
//! that the simulation's checks accept it.

use std::assert_matches;
use std::time::Duration;

use fastrand::Rng;

use super::message::QuestionId;
use super::plan::{HEARTBEAT, LARGE, LINGER, NEVER, Plan};
use super::process::{Change, Process};
use super::site::{ONE, TWO};
use super::world::World;
use crate::id::Pid;
use crate::link::{FrameSizes, OnOutage};
use crate::message::Envelope;
use crate::no_answer::NoAnswer;
use crate::threads::stop::ending::Ending;
use crate::transport::memory::network::NetworkRoute;

const SHORT: usize = QuestionId::LEN;
const HOUR: Duration = Duration::from_secs(3_600);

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

fn connected(plan: fn(Plan, &mut Rng) -> Plan) -> World {
    let mut world = World::new(0, plan);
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
    let mut world = connected(two_servers);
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
fn a_closing_link_may_send_two_frames_per_heartbeat() {
    let mut world = connected(two_servers);
    world.process(TWO).stop_reading();
    fill_windows(&mut world);
    let now = world.now;
    world.process(ONE).end_server(Ending::Finish, now);
    world.run_for(HEARTBEAT * 5);
    world.network.heartbeats.clear();
    world.run_for(HEARTBEAT * 10);

    let closing = NetworkRoute { from: ONE, to: TWO };
    let doubled = world.processes.iter().flat_map(Process::routes_with_double_heartbeats);
    assert_eq!(Vec::from_iter(doubled), [closing]);
    assert_matches!(world.network.heartbeats[&closing], 16..=25);
    assert_matches!(world.network.heartbeats[&closing.reversed()], 0..=15);
}

#[test]
fn an_outbox_waits_the_linger_time_for_a_peer_that_has_just_exited() {
    let mut world = connected(two_servers);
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
    let route = NetworkRoute { from: TWO, to: ONE };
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

#[test]
fn an_acknowledgement_counts_in_the_turn_that_removes_its_peer() {
    let is_acknowledged = |seed| {
        let mut world = connected(two_servers);
        world.rng.seed(seed);
        world.process(TWO).stop_reading();
        world.send(ONE, Envelope::to(TWO, vec![0; SHORT]));
        let sender = world.newest(ONE).unwrap();
        // A flush makes the peer acknowledge at once.
        world.processes[sender].flush(TWO, Duration::MAX, world.now, &world.audit);
        world.expect_within(HEARTBEAT, |world| world.processes[sender].has_feedback());
        remove_and_add(&mut world, ONE, TWO);

        world.processes[sender].flush(TWO, Duration::MAX, world.now, &world.audit);
        world.run_for(HEARTBEAT);
        world.processes[sender].app.flushing.results.last() == Some(&Ok(()))
    };
    // The seed decides whether the acknowledgement or the removal comes first in that turn.
    assert!((0..20).any(is_acknowledged));
}

/// Returns a plan with two servers that make only the calls that the test starts.
fn askers(plan: Plan, rng: &mut Rng) -> Plan {
    Plan {
        questions: true,
        open_calls: 0,
        window: Some(8_000),
        outbox: 8,
        inbox: 1_000,
        ..two_servers(plan, rng)
    }
}

fn ask(world: &mut World, bytes: usize, timeout: Duration) -> QuestionId {
    let asker = world.newest(ONE).unwrap();
    world.processes[asker].ask(vec![TWO], bytes, world.now + timeout, &mut world.audit)
}

/// Lets a server remove its peer, and add it again at once.
fn remove_and_add(world: &mut World, pid: Pid, peer: Pid) {
    let now = world.now;
    world.process(pid).change(peer, Change::Remove(now), now);
    world.run_for(HEARTBEAT / 10);
    assert!(world.process(pid).lists(peer));
}

/// Lets server 2 drop its inbox and then remove server 1, while the network loses frames.
fn after_closing_and_removal(seed: u64) -> World {
    let mut world = connected(askers);
    world.rng.seed(seed);
    let peer = world.newest(TWO).unwrap();
    world.processes[peer].drop_inbox(&mut world.audit, world.now);
    // A server notices that its inbox is dropped when a message arrives.
    world.send(ONE, Envelope::to(TWO, vec![0; SHORT]));
    world.run_for(HEARTBEAT * (seed as u32 + 1));

    world.network.set_loss(0.5);
    world.processes[peer].change(ONE, Change::Remove(NEVER), world.now);
    world.expect_within(HEARTBEAT, |world| !world.processes[peer].lists(ONE));
    // Lose all later frames, because in a healed world server 2 adds server 1 again at once, and
    // its frames would say so.
    world.network.set_loss(1.0);
    world.run_for(HEARTBEAT / 10);
    world
}

#[test]
fn a_call_to_a_closed_inbox_fails_at_once_although_the_last_frame_tells_of_a_removal() {
    let has_lost_only_the_goodbye = |world: &World| {
        let asker = &world.processes[world.newest(ONE).unwrap()];
        world.is_up(ONE, TWO) && asker.is_removed_by(TWO)
    };
    let mut world = (0..50).map(after_closing_and_removal).find(has_lost_only_the_goodbye).unwrap();

    let call = ask(&mut world, SHORT, HOUR);
    world.run_for(HEARTBEAT / 10);
    let [(id, no_answer)] = &world.audit.questions.failures[..] else { panic!("the call waits") };
    assert!(*id == call && !no_answer.may_have_run(), "{no_answer}");
}

#[test]
fn questions_may_overtake_one_that_a_removal_has_withdrawn() {
    // A peer that is added again gets a new outbox for questions, while the withdrawn question
    // stays in the old one. Try several seeds, because they decide which comes first: the output
    // thread empties the old outbox, or a question from the new one fills the window.
    for seed in 0..8 {
        let mut world = connected(|plan, rng| Plan {
            window: Some(600),
            chunk: Some(LARGE * 2),
            ..askers(plan, rng)
        });
        world.rng.seed(seed);
        // Keep the application busy. The simulated application is what moves questions into their
        // outboxes, so the questions wait until it runs again.
        world.process(ONE).app.busy_until = NEVER;
        let withdrawn = ask(&mut world, SHORT, HOUR);
        remove_and_add(&mut world, ONE, TWO);
        world.run_for(HEARTBEAT * (seed as u32 + 1));
        ask(&mut world, LARGE, HOUR);

        world.heal();
        world.idle();
        assert_eq!(world.process(ONE).app.asking.open_calls(), 0);
        assert_matches!(world.audit.questions.failures[..], [(id, _)] if id == withdrawn);
    }
}

/// Returns a healed world in which server 2 has briefly removed server 1, and server 1 has not
/// noticed. At that time, server 1 had the maximum number of questions in flight, and the removal
/// has dropped all their answers. Those calls have the given `timeout`, and one more call waits
/// behind them.
fn after_an_unnoticed_removal(timeout: Duration) -> World {
    let mut world = connected(askers);
    world.network.cut(NetworkRoute { from: TWO, to: ONE }, NEVER);
    for _ in 0..world.plan.call_limits.max_in_flight {
        ask(&mut world, SHORT, timeout);
    }
    ask(&mut world, SHORT, HOUR);
    world.run_for(HEARTBEAT / 2);
    remove_and_add(&mut world, TWO, ONE);
    world.heal();
    world.idle();
    world
}

#[test]
fn a_call_waits_behind_questions_whose_answers_an_unnoticed_removal_has_dropped() {
    let mut world = after_an_unnoticed_removal(HOUR);
    let in_flight = world.plan.call_limits.max_in_flight;
    assert_eq!(world.process(ONE).app.asking.open_calls(), in_flight + 1);
}

#[test]
fn a_call_behind_questions_with_dropped_answers_proceeds_once_those_time_out() {
    let mut world = after_an_unnoticed_removal(HEARTBEAT * 8);
    assert_eq!(world.process(ONE).app.asking.open_calls(), 0);
    assert_eq!(world.audit.questions.failures.len(), world.plan.call_limits.max_in_flight);
}

#[test]
fn a_call_behind_ignored_questions_proceeds_once_those_time_out() {
    let mut world = connected(askers);
    let peer = world.newest(TWO).unwrap();
    world.processes[peer].stop_reading();
    let in_flight = world.plan.call_limits.max_in_flight;
    for _ in 0..in_flight {
        ask(&mut world, SHORT, HEARTBEAT * 8);
    }
    ask(&mut world, SHORT, HOUR);
    world.run_for(HEARTBEAT / 2);
    world.processes[peer].discard_questions(&mut world.audit);
    assert_eq!(world.process(ONE).app.asking.unsent_calls().count(), 1);

    world.settle();
    assert_eq!(world.audit.questions.failures.len(), in_flight);
    assert!(world.processes[peer].has_unread());
}
