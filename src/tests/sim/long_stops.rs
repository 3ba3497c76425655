//! Tests the default stop of a service, which has no fixed timeout. It keeps waiting unless it has
//! evidence that something is broken, such as a dead peer. `service/watchdog.rs` has a table of the
//! time limits.
//!
//! In these tests, server 2 is the service that stops. The watchdog's own unit tests cover a
//! service that has failed, and one that saves its state during the stop.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;

use super::plan::{HEARTBEAT, LINGER, NO_PROGRESS_TIMEOUT, PEER_RESTART_TIME, SLOW_PEER_TIMEOUT};
use super::site::{ONE, STEP, Site, THREE, TWO, kib};
use crate::id::Pid;
use crate::link::OnOutage;
use crate::message::Envelope;
use crate::no_answer::NoAnswer;
use crate::report::Loss;
use crate::server::Results;
use crate::service::watchdog::GiveUpCause;
use crate::tests::fixtures::ms;
use crate::threads::stop::ending::Ending;

/// A time that is longer than any timeout of the default stop.
const LONG: Duration = Duration::from_secs(100);

const THREE_IS_STOPPING: GiveUpCause = GiveUpCause::StoppingPeer(THREE);
const THREE_IS_AWAY: GiveUpCause = GiveUpCause::AwayPeer(THREE);

/// Returns three servers with small inboxes and windows. Server 2 has just begun its default stop,
/// and its inbox holds `tasks` unread messages.
fn stop_with_tasks(tasks: usize) -> Site {
    let mut site = Site::with_options(3, |options| {
        options.inbox_capacity = if options.own == TWO { 10 } else { 1 };
        options.limits.window = 4_000;
    });
    for _ in 0..tasks {
        assert!(site.send(ONE, Envelope::to(TWO, "task")));
    }
    site.run_for(HEARTBEAT, |_| {});
    site.drain_as_service(TWO);
    site
}

fn every(interval: Duration, site: &Site) -> bool {
    site.now.since_start().as_millis().is_multiple_of(interval.as_millis())
}

fn read_slowly(site: &mut Site, reader: Pid, interval: Duration) {
    if every(interval, site) {
        site.read(reader, 1);
    }
}

fn fill_outbox(site: &mut Site) {
    while site.send(TWO, Envelope::to(THREE, "result")) {}
}

fn restart(site: &mut Site, pid: Pid, downtime: Duration, mut programs: impl FnMut(&mut Site)) {
    site.end(pid, Ending::Shutdown);
    site.await_end(pid, &mut programs);
    site.run_for(downtime, programs);
    site.start(pid);
}

/// Runs `programs` until server 2 has ended. Checks that its stop has given up because of `cause`,
/// about `time` from now.
#[track_caller]
fn assert_gives_up(
    site: &mut Site,
    cause: GiveUpCause,
    time: Duration,
    programs: impl FnMut(&mut Site),
) {
    let began = site.now;
    let conclusion = site.await_end(TWO, programs);
    let took = site.now - began;
    assert_eq!(site.causes.get(&TWO), Some(&cause), "after {took:?}");
    assert!((time - STEP * 10..time + HEARTBEAT * 2).contains(&took), "{took:?}");
    assert!(conclusion.error.is_some());
}

/// Lets server 2 read its inbox and shut down, and runs `programs` until it has ended. Checks that
/// the stop reports no error, and returns how long the shutdown took.
#[track_caller]
fn assert_succeeds(site: &mut Site, programs: impl FnMut(&mut Site)) -> Duration {
    let began = site.now;
    site.read(TWO, usize::MAX);
    site.end(TWO, Ending::Shutdown);
    assert_eq!(site.await_end(TWO, programs).error, None);
    site.now - began
}

fn call(site: &mut Site, peer: Pid) -> Results<()> {
    site.server(TWO).call(&[peer], Bytes::new())
}

fn answer(site: &mut Site, peer: Pid) {
    for question in site.read(peer, usize::MAX) {
        site.server(peer).asker.as_ref().unwrap().answer(&question, "").unwrap();
    }
}

#[track_caller]
fn result(results: &Results<()>) -> Result<Envelope, NoAnswer> {
    results.try_recv().expect("the call has ended").1
}

#[test]
fn a_stop_waits_for_its_application_although_a_dead_peer_lacks_an_optional_message() {
    let site = &mut stop_with_tasks(1);
    site.kill(THREE);
    site.send(TWO, Envelope::to(THREE, "alive").or_return());
    site.run_for(LONG, |_| {});
    assert_succeeds(site, |_| {});
    assert!(site.causes.is_empty());
}

#[test]
fn a_stop_waits_for_a_call_that_takes_long() {
    let site = &mut stop_with_tasks(1);
    let results = call(site, THREE);
    site.run_for(LONG, |_| {});
    site.run_for(HEARTBEAT, |site| answer(site, THREE));
    result(&results).unwrap();
    assert_succeeds(site, |_| {});
}

#[test]
fn a_stop_waits_for_a_send_to_a_running_peer_that_takes_nothing() {
    let site = &mut stop_with_tasks(1);
    site.run_for(LONG * 2, fill_outbox);
    assert_succeeds(site, |site| drop(site.read(THREE, 1)));
}

#[test]
fn a_stop_waits_for_one_message_that_needs_minutes_on_a_slow_line() {
    let site = &mut Site::new(3);
    site.throttle(TWO, THREE, 7_000);
    site.drain_as_service(TWO);
    site.send(TWO, Envelope::to(THREE, kib(1_000)));
    let took = assert_succeeds(site, |_| {});
    assert!(took > SLOW_PEER_TIMEOUT * 2, "{took:?}");
}

#[test]
fn a_peer_that_holds_up_an_outbox_gets_a_minute_from_its_own_drain() {
    for running_for in [STEP, LONG] {
        let site = &mut stop_with_tasks(1);
        site.run_for(running_for, fill_outbox);
        site.drain(THREE, LONG);
        assert_gives_up(site, THREE_IS_STOPPING, SLOW_PEER_TIMEOUT, fill_outbox);
    }
}

/// Server 3 stays in its shutdown for a long time, because server 1 does not read its last message.
/// Meanwhile, server 2 waits to deliver a message to server 3.
#[test]
fn a_peer_that_shuts_down_without_a_drain_gets_a_minute_too() {
    let site = &mut Site::with_options(3, |options| {
        options.inbox_capacity = 1;
        options.linger = LONG;
    });
    site.send(THREE, Envelope::to(ONE, "this fills the inbox"));
    site.send(THREE, Envelope::to(ONE, "result"));
    site.end(THREE, Ending::Shutdown);
    site.run_for(PEER_RESTART_TIME + HEARTBEAT, |_| {});
    site.drain_as_service(TWO);
    site.send(TWO, Envelope::to(THREE, "result"));
    site.end(TWO, Ending::Shutdown);
    assert_gives_up(site, THREE_IS_STOPPING, SLOW_PEER_TIMEOUT, |_| {});
}

/// Servers 2 and 3 both stop, and each has messages for the other. Neither can deliver them,
/// because a draining server accepts no new messages.
#[test]
fn two_stops_that_block_each_other_both_end_after_a_minute() {
    let site = &mut stop_with_tasks(1);
    site.drain_as_service(THREE);
    let exchange = |site: &mut Site| {
        fill_outbox(site);
        while site.send(THREE, Envelope::to(TWO, "result")) {}
    };
    assert_gives_up(site, THREE_IS_STOPPING, SLOW_PEER_TIMEOUT, exchange);
    assert!(site.await_end(THREE, exchange).error.is_some());
}

#[test]
fn deliveries_to_one_peer_do_not_hide_that_another_is_stuck_in_its_stop() {
    let site = &mut stop_with_tasks(1);
    site.drain(THREE, LONG * 2);
    let to_one = site.server(TWO).outbox_to(ONE);
    site.run_for(SLOW_PEER_TIMEOUT - HEARTBEAT * 10, |site| {
        fill_outbox(site);
        while to_one.try_send(Envelope::to(ONE, "copy")).is_ok() {}
        read_slowly(site, ONE, ms(300));
    });
    assert_gives_up(site, THREE_IS_STOPPING, HEARTBEAT * 10, |site| {
        site.read(ONE, usize::MAX);
    });
}

#[test]
fn a_peer_that_restarts_after_a_long_drain_has_not_used_up_its_eight_seconds() {
    let site = &mut stop_with_tasks(1);
    site.drain(THREE, LONG);
    site.run_for(SLOW_PEER_TIMEOUT / 2, fill_outbox);
    restart(site, THREE, HEARTBEAT, |_| {});
    site.run_for(HEARTBEAT, |site| drop(site.read(THREE, 1)));
    assert_succeeds(site, |site| drop(site.read(THREE, 1)));
}

/// Server 3 restarts, and server 1 fills the inbox of the new process before the messages of server
/// 2 arrive. The new process then reads nothing for half a minute, and the stop must keep waiting.
#[test]
fn the_next_process_of_a_peer_may_pause_too() {
    let site = &mut stop_with_tasks(1);
    site.drain(THREE, LONG);
    site.run_for(HEARTBEAT, fill_outbox);
    restart(site, THREE, HEARTBEAT, |_| {});
    site.stall(TWO, THREE, HEARTBEAT);
    site.send(ONE, Envelope::to(THREE, "this fills the inbox"));
    site.run_for(SLOW_PEER_TIMEOUT / 2, |_| {});
    assert_succeeds(site, |site| drop(site.read(THREE, 1)));
}

#[test]
fn a_dead_peer_that_has_held_up_an_outbox_leaves_eight_seconds_after_each_message() {
    let site = &mut stop_with_tasks(3);
    site.kill(THREE);
    site.run_for(HEARTBEAT, fill_outbox);
    for _ in 0..2 {
        site.run_for(NO_PROGRESS_TIMEOUT - HEARTBEAT * 2, |_| {});
        assert_eq!(site.read(TWO, 1).len(), 1);
    }
    assert_gives_up(site, THREE_IS_AWAY, NO_PROGRESS_TIMEOUT, |_| {});
}

#[test]
fn a_flush_that_keeps_timing_out_at_a_dead_peer_is_no_progress() {
    let site = &mut stop_with_tasks(1);
    site.kill(THREE);
    site.send(TWO, Envelope::to(THREE, "result"));
    site.run_for(HEARTBEAT * 2, |_| {});
    assert_gives_up(site, THREE_IS_AWAY, NO_PROGRESS_TIMEOUT, |site| {
        if every(HEARTBEAT, site) && site.runs(TWO) {
            site.server(TWO).flush(THREE, HEARTBEAT / 4);
        }
    });
}

#[test]
fn a_stop_goes_on_after_a_call_has_waited_in_vain() {
    let site = &mut stop_with_tasks(1);
    site.kill(THREE);
    let results = call(site, THREE);
    site.run_for(LONG, |_| {});
    assert_matches!(result(&results), Err(NoAnswer::PeerGone { .. }));
    assert_succeeds(site, |_| {});
}

#[test]
fn a_stop_goes_on_after_a_call_has_timed_out() {
    let site = &mut stop_with_tasks(1);
    let (caller, results) = site.server(TWO).asker.as_ref().unwrap().calls();
    caller.start((), &[THREE], "ping", HEARTBEAT);
    site.run_for(LONG, |_| {});
    assert_matches!(result(&results), Err(NoAnswer::TimedOut { .. }));
    assert_succeeds(site, |_| {});
}

#[test]
fn a_peer_that_has_come_back_gets_calls_again() {
    let site = &mut stop_with_tasks(1);
    site.kill(THREE);
    site.run_for(HEARTBEAT, |_| {});
    let results = call(site, THREE);
    site.run_for(PEER_RESTART_TIME, |_| {});
    assert_matches!(result(&results), Err(NoAnswer::PeerGone { .. }));
    site.start(THREE);
    site.run_for(HEARTBEAT, |_| {});
    let results = call(site, THREE);
    site.run_for(HEARTBEAT, |site| answer(site, THREE));
    result(&results).unwrap();
    assert_succeeds(site, |_| {});
}

/// During a stop, calls wait two seconds for a peer that is away. Here a call uses up that time for
/// the dead server 1. Calls to server 3 must still wait the full two seconds in each of that
/// server's restarts.
#[test]
fn calls_wait_two_seconds_in_each_absence_of_each_peer() {
    let site = &mut stop_with_tasks(10);
    site.kill(ONE);
    let _in_vain = call(site, ONE);
    for downtime in [HEARTBEAT, HEARTBEAT, PEER_RESTART_TIME + HEARTBEAT] {
        site.run_for(HEARTBEAT * 3, |_| {});
        site.read(TWO, 1);
        site.end(THREE, Ending::Shutdown);
        site.await_end(THREE, |_| {});
        let results = call(site, THREE);
        site.run_for(downtime, |_| {});
        site.start(THREE);
        site.run_for(HEARTBEAT, |site| answer(site, THREE));
        assert_eq!(result(&results).is_ok(), downtime < PEER_RESTART_TIME);
    }
}

#[test]
fn calls_do_not_wait_anew_for_a_peer_that_crashes_at_each_question() {
    let site = &mut stop_with_tasks(1);
    let mut results = call(site, THREE);
    let mut crashes = 0;
    let mut crashed_at = site.now;
    loop {
        site.run_for(STEP, |_| {});
        if !site.read(THREE, 1).is_empty() {
            site.kill(THREE);
            crashes += 1;
            crashed_at = site.now;
        } else if !site.runs(THREE) && site.now - crashed_at >= HEARTBEAT {
            site.start(THREE);
        }
        match results.try_recv() {
            Ok(((), Err(error))) if error.may_have_run() => results = call(site, THREE),
            Ok(((), result)) => break assert_matches!(result, Err(NoAnswer::PeerGone { .. })),
            Err(_) => {}
        }
    }
    assert!((2..=3).contains(&crashes), "{crashes}");
}

#[test]
fn an_outbox_waits_two_seconds_in_each_absence_of_a_peer() {
    let site = &mut stop_with_tasks(1);
    let work = |site: &mut Site| {
        fill_outbox(site);
        site.read(THREE, 1);
    };
    for downtime in [HEARTBEAT, HEARTBEAT, PEER_RESTART_TIME + HEARTBEAT] {
        site.run_for(LINGER + HEARTBEAT, work);
        restart(site, THREE, downtime, work);
        assert_eq!(site.returned(TWO, THREE) == 0, downtime < PEER_RESTART_TIME);
    }
}

#[test]
fn an_outbox_that_waits_for_an_outage_to_end_gets_eight_seconds() {
    let site = &mut Site::with_options(3, |options| {
        options.limits.on_outage = OnOutage::Wait;
        options.limits.window = 4_000;
        options.linger = LONG;
    });
    site.kill(THREE);
    site.run_for(HEARTBEAT, fill_outbox);
    site.drain_as_service(TWO);
    site.run_for(NO_PROGRESS_TIMEOUT - HEARTBEAT, fill_outbox);
    assert_eq!(site.returned(TWO, THREE), 0);
    assert_gives_up(site, THREE_IS_AWAY, HEARTBEAT, fill_outbox);
}

#[test]
fn the_cause_does_not_deny_the_messages_that_a_peer_took_just_after_its_return() {
    let site = &mut Site::with_options(3, |options| {
        options.limits.on_outage = OnOutage::Wait;
        options.limits.window = 4_000;
    });
    site.kill(THREE);
    site.run_for(HEARTBEAT, fill_outbox);
    site.drain_as_service(TWO);
    site.run_for(NO_PROGRESS_TIMEOUT - ms(1_500), fill_outbox);
    site.start(THREE);
    let mut taken = 0;
    while site.causes.is_empty() {
        site.run_for(STEP, fill_outbox);
        taken += site.read(THREE, 1).len();
        assert!(taken < 1_000, "the stop does not give up");
    }
    assert!(taken > 0);
    let cause = site.causes[&TWO].to_string();
    assert_eq!(cause, "after 8 s, peer 3 is still away, or has been back for less than 2 s");
}

#[test]
fn a_call_in_a_service_with_a_fixed_timeout_waits_longer_than_two_seconds_for_an_absent_peer() {
    let site = &mut Site::new(3);
    site.kill(THREE);
    site.drain_as_service_with(TWO, Some(LONG));
    site.run_for(HEARTBEAT, |_| {});
    let results = call(site, THREE);
    site.run_for(PEER_RESTART_TIME * 5, |_| {});
    site.start(THREE);
    site.run_for(HEARTBEAT * 2, |site| answer(site, THREE));
    result(&results).unwrap();
}

#[test]
fn a_fixed_drain_waits_for_absent_peers_only_in_its_first_quarter() {
    let site = &mut Site::new(3);
    site.drain(TWO, LONG);
    site.run_for(LONG / 4, |_| {});
    site.end(THREE, Ending::Shutdown);
    site.await_end(THREE, |_| {});
    let results = call(site, THREE);
    site.run_for(HEARTBEAT / 2, |site| _ = site.send(TWO, Envelope::to(THREE, kib(1_000))));
    assert_matches!(result(&results), Err(NoAnswer::PeerGone { .. }));
    assert!(site.returned(TWO, THREE) > 0);
}

fn send_last(site: &mut Site, envelope: &Envelope, count: usize) {
    for _ in 0..count {
        assert!(site.send(TWO, envelope.clone()));
    }
}

#[test]
fn a_stop_waits_for_a_reader_of_its_last_messages_that_pauses() {
    let site = &mut stop_with_tasks(0);
    send_last(site, &Envelope::to(THREE, "result"), 4);
    let took = assert_succeeds(site, |site| read_slowly(site, THREE, LONG));
    assert!(took > LONG * 2, "{took:?}");
}

#[test]
fn a_stop_waits_for_its_last_replies() {
    let mut site = Site::with_options(3, |options| options.inbox_capacity = 1);
    site.send(THREE, Envelope::to(TWO, "get"));
    site.run_for(HEARTBEAT, |_| {});
    site.drain_as_service(TWO);
    let reply = site.read(TWO, 1)[0].reply("value");
    send_last(&mut site, &reply, 10);
    let took = assert_succeeds(&mut site, |site| read_slowly(site, THREE, NO_PROGRESS_TIMEOUT * 2));
    assert!(took > LONG, "{took:?}");
}

#[test]
fn a_peer_that_is_stuck_in_its_stop_does_not_cost_another_one_its_last_messages() {
    let site = &mut stop_with_tasks(0);
    site.drain(THREE, LONG * 5);
    site.run_for(HEARTBEAT, |_| {});
    send_last(site, &Envelope::to(THREE, "result"), 1);
    send_last(site, &Envelope::to(ONE, "result"), 11);
    site.end(TWO, Ending::Shutdown);
    let conclusion = site.await_end(TWO, |site| read_slowly(site, ONE, LONG / 10));
    assert_eq!(conclusion.report.losses, [Loss::Unacknowledged { peer: THREE, count: 1 }]);
    assert_eq!(site.causes[&TWO], THREE_IS_STOPPING);
}

#[test]
fn last_messages_that_may_be_lost_get_eight_seconds() {
    let site = &mut stop_with_tasks(0);
    send_last(site, &Envelope::to(THREE, "alive").or_return(), 100);
    let took = assert_succeeds(site, |site| read_slowly(site, THREE, ms(300)));
    assert!(
        (NO_PROGRESS_TIMEOUT - HEARTBEAT..NO_PROGRESS_TIMEOUT + HEARTBEAT).contains(&took),
        "{took:?}"
    );
    assert_eq!(site.causes[&TWO], GiveUpCause::Goodbyes);
}

/// Server 3 is killed and restarted once per second. Each of its processes receives some fragments
/// of the large message, but never all of them.
#[test]
fn a_crash_loop_that_never_takes_the_last_message_gets_eight_seconds() {
    let site = &mut Site::new(3);
    site.throttle(TWO, THREE, 50_000);
    site.drain_as_service(TWO);
    site.send(TWO, Envelope::to(THREE, kib(1_000)));
    site.end(TWO, Ending::Shutdown);
    assert_gives_up(site, THREE_IS_AWAY, NO_PROGRESS_TIMEOUT, |site| {
        if every(HEARTBEAT, site) {
            site.kill(THREE);
            site.start(THREE);
        }
    });
}

/// Server 3 reads tasks from server 2, and sends a result for each in the same loop. Server 2 is
/// stopping and accepts no results, so the outbox of server 3 fills up, and server 3 stops reading.
/// The two servers then wait for each other, and server 3 must not give up any result.
#[test]
fn a_cycle_with_full_windows_holds_the_stop_and_costs_the_running_peer_nothing() {
    let site = &mut Site::with_options(3, |options| {
        options.inbox_capacity = 10;
        options.outbox_capacity = if options.own == THREE { 10 } else { 1_000 };
    });
    site.drain_as_service(TWO);
    send_last(site, &Envelope::to(THREE, "task"), 1_000);
    site.end(TWO, Ending::Shutdown);
    let result = kib(256);
    site.run_for(LONG * 2, |site| {
        while !site.server(THREE).mailbox.outbox.is_full() && !site.read(THREE, 1).is_empty() {
            site.send(THREE, Envelope::to(TWO, result.clone()));
        }
    });
    assert!(site.runs(TWO));
    assert_eq!(site.returned(THREE, TWO), 0);
}
