//! Tests the watchdog alone. `tests/sim/long_stops.rs` already runs it with real servers, so these
//! tests focus on other cases: an application that fails, one that saves its state, and a stop with
//! a fixed timeout.

use super::*;
use crate::threads::stop::drain::PeerActivity::{self, Away, Running, Stopping};

const STEP: Duration = Duration::from_millis(100);
const HOUR: Duration = Duration::from_hours(1);

const THREE: Pid = Pid::new(3);
const FOUR: Pid = Pid::new(4);

const WORKING: ApplicationState = ApplicationState {
    unhandled: 10,
    is_handling: true,
    is_saving: false,
    has_ended: false,
    has_failed: false,
    is_signalled: false,
};
const FAILED: ApplicationState = ApplicationState { has_failed: true, ..WORKING };
const SAVING: ApplicationState =
    ApplicationState { unhandled: 0, is_handling: false, is_saving: true, ..FAILED };

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

fn gives_up(after: f64, cause: GiveUpCause) -> Option<(Duration, WatchdogAlarm)> {
    Some((seconds(after), WatchdogAlarm::GiveUp(cause)))
}

/// Polls the watchdog for up to an hour, and returns the first alarm with its time. At each step,
/// `state` maps the elapsed time to the state of the stop.
fn run(
    watchdog: &mut Watchdog,
    state: impl Fn(Duration) -> (ApplicationState, Vec<BlockingPeer>),
) -> Option<(Duration, WatchdogAlarm)> {
    let mut times = (1..).map(|steps| STEP * steps).take_while(|time| *time < HOUR);
    times.find_map(|time| {
        let (application, blocking_peers) = state(time);
        Some((time, watchdog.poll(STEP, application, &blocking_peers)?))
    })
}

fn run_alone(
    watchdog: &mut Watchdog,
    application: ApplicationState,
) -> Option<(Duration, WatchdogAlarm)> {
    run(watchdog, |_| (application, Vec::new()))
}

/// Returns a watchdog that has seen the first step of a stop.
fn begun(fixed_timeout: Option<Duration>, application: ApplicationState) -> Watchdog {
    let mut watchdog = Watchdog::new(fixed_timeout);
    assert_eq!(watchdog.poll(Duration::ZERO, application, &[]), None);
    watchdog
}

fn given_up(fixed_timeout: Option<Duration>) -> Watchdog {
    let mut watchdog = begun(fixed_timeout, FAILED);
    std::assert_matches!(run_alone(&mut watchdog, FAILED), Some((_, WatchdogAlarm::GiveUp(_))));
    watchdog
}

fn blocking_peer(pid: Pid, activity: PeerActivity, lasted: Duration) -> BlockingPeer {
    BlockingPeer { pid, lasted, activity }
}

/// Returns the blocking peers at `time`, if peer 3 is running and takes one message per `interval`.
fn slow_reader(interval: Duration, time: Duration) -> Vec<BlockingPeer> {
    let lasted = Duration::from_nanos_u128(time.as_nanos() % interval.as_nanos());
    vec![blocking_peer(THREE, Running, lasted)]
}

#[test]
fn a_stop_waits_for_the_application_for_as_long_as_that_takes() {
    assert_eq!(run_alone(&mut Watchdog::new(None), WORKING), None);
}

#[test]
fn a_running_peer_that_takes_nothing_is_reported_once_and_awaited_without_a_limit() {
    let watchdog = &mut begun(None, WORKING);
    let alarm = run(watchdog, |time| (WORKING, slow_reader(HOUR, time)));
    assert_eq!(alarm, Some((seconds(60.0), WatchdogAlarm::SlowPeer(THREE))));
    assert_eq!(run(watchdog, |time| (WORKING, slow_reader(HOUR, time))), None);
}

/// Runs a watchdog until it reports peer 3 as slow, and then continues with `state`. Returns the
/// next alarm, with the time since the report. The argument of `state` is the time since the stop
/// began.
fn run_after_report(
    state: impl Fn(Duration) -> (ApplicationState, Vec<BlockingPeer>),
) -> Option<(Duration, WatchdogAlarm)> {
    let watchdog = &mut begun(None, WORKING);
    let (reported_at, _) = run(watchdog, |time| (WORKING, slow_reader(HOUR, time))).unwrap();
    run(watchdog, |time| state(reported_at + time))
}

#[test]
fn the_minute_of_a_running_peer_begins_at_its_stop_or_at_a_failure() {
    let stops = |time| (WORKING, vec![blocking_peer(THREE, Stopping, time)]);
    assert_eq!(run_after_report(stops), gives_up(60.0, GiveUpCause::StoppingPeer(THREE)));
    let fails = |time| (FAILED, vec![blocking_peer(THREE, Running, time)]);
    assert_eq!(run_after_report(fails), gives_up(60.0, GiveUpCause::PeerAfterFailure(THREE)));
}

#[test]
fn no_other_peer_ends_the_wait_for_one_that_is_running() {
    for application in [WORKING, ApplicationState { has_ended: true, ..WORKING }] {
        for activity in [Stopping, Away] {
            for lasted in [|time| time / 2, |time| time * 2] {
                let both = |time| {
                    (
                        application,
                        vec![
                            blocking_peer(FOUR, activity, lasted(time)),
                            blocking_peer(THREE, Running, time),
                        ],
                    )
                };
                assert_eq!(run_after_report(both), None, "{application:?}, {activity:?}");
            }
        }
    }
}

#[test]
fn brief_waits_for_a_running_peer_do_not_restart_the_minute_of_one_that_is_stopping() {
    let flushes_each_7_s = |time: Duration| {
        let mut blocking_peers = vec![blocking_peer(THREE, Stopping, time)];
        if time.as_millis().is_multiple_of(7_000) {
            blocking_peers.push(blocking_peer(FOUR, Running, Duration::ZERO));
        }
        (WORKING, blocking_peers)
    };
    let alarm = run(&mut begun(None, WORKING), flushes_each_7_s);
    assert_eq!(alarm, gives_up(60.0, GiveUpCause::StoppingPeer(THREE)));
}

#[test]
fn a_failure_leaves_eight_seconds_after_each_handled_message() {
    let handles_each_7_s = |time: Duration| {
        let unhandled = FAILED.unhandled.saturating_sub(time.as_secs() as usize / 7);
        (ApplicationState { unhandled, ..FAILED }, Vec::new())
    };
    let alarm = run(&mut begun(None, FAILED), handles_each_7_s);
    assert_eq!(alarm, gives_up(78.0, GiveUpCause::CodeAfterFailure(seconds(8.0))));
}

#[test]
fn a_failed_service_still_gives_a_minute_to_a_peer_that_is_up() {
    let alarm = run(&mut begun(None, FAILED), |time| (FAILED, slow_reader(HOUR, time)));
    assert_eq!(alarm, gives_up(60.0, GiveUpCause::PeerAfterFailure(THREE)));
}

#[test]
fn after_a_failure_deliveries_count_only_for_the_inbox_and_the_last_messages() {
    let alarm = |application| {
        run(&mut begun(None, application), |time| (application, slow_reader(seconds(5.0), time)))
    };
    let sends_without_end = ApplicationState { is_handling: false, ..FAILED };
    assert_eq!(
        alarm(sends_without_end),
        gives_up(60.0, GiveUpCause::CodeAfterFailure(seconds(60.0)))
    );
    assert_eq!(alarm(ApplicationState { has_failed: false, ..sends_without_end }), None);
    assert_eq!(alarm(ApplicationState { has_ended: true, ..sends_without_end }), None);
    assert_eq!(alarm(FAILED), None);
}

#[test]
fn code_that_outlasts_the_stop_is_stuck_unless_it_saves() {
    let application = ApplicationState { unhandled: 0, is_signalled: true, ..FAILED };
    assert_eq!(
        run_alone(&mut given_up(None), application),
        Some((seconds(1.5), WatchdogAlarm::Stuck))
    );
    assert_eq!(
        run_alone(&mut given_up(None), ApplicationState { is_signalled: true, ..SAVING }),
        None
    );
}

#[test]
fn a_handler_that_has_kept_failing_gets_eight_seconds_for_its_last_attempt() {
    assert_eq!(run_alone(&mut given_up(None), FAILED), Some((seconds(8.9), WatchdogAlarm::Stuck)));
    let has_returned = ApplicationState { is_handling: false, ..FAILED };
    assert_eq!(
        run_alone(&mut given_up(None), has_returned),
        Some((seconds(1.5), WatchdogAlarm::Stuck))
    );
    let fixed = &mut given_up(Some(HOUR / 2));
    assert_eq!(run_alone(fixed, FAILED), Some((seconds(1.5), WatchdogAlarm::Stuck)));
}

#[test]
fn a_save_gets_a_minute_if_no_signal_has_come() {
    assert_eq!(run_alone(&mut given_up(None), SAVING), Some((seconds(60.9), WatchdogAlarm::Stuck)));
}

#[test]
fn threads_get_a_second_after_the_save() {
    let saves_for_20_s =
        |time| (ApplicationState { is_saving: time <= seconds(20.0), ..SAVING }, Vec::new());
    assert_eq!(
        run(&mut given_up(None), saves_for_20_s),
        Some((seconds(21.0), WatchdogAlarm::Stuck))
    );
}

#[test]
fn a_fixed_timeout_ignores_progress_failures_and_saves() {
    let timeout = Some(seconds(30.0));
    let expected = gives_up(30.0, GiveUpCause::FixedTimeout);
    let steady = |time| (WORKING, slow_reader(seconds(1.0), time));
    assert_eq!(run(&mut begun(timeout, WORKING), steady), expected);
    assert_eq!(run_alone(&mut begun(timeout, FAILED), FAILED), expected);
    let stuck = |time| (WORKING, slow_reader(HOUR, time));
    let alarm = run(&mut begun(Some(seconds(90.0)), WORKING), stuck);
    assert_eq!(alarm, gives_up(90.0, GiveUpCause::FixedTimeout));
    let application = ApplicationState { is_signalled: true, ..SAVING };
    assert_eq!(
        run_alone(&mut given_up(timeout), application),
        Some((seconds(1.5), WatchdogAlarm::Stuck))
    );
}
