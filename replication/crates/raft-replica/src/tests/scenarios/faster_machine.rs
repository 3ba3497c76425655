//! A faster machine never makes a cluster much slower.
//!
//! Each test runs the same load for a minute on three equal machines, and again after one of them
//! was made faster.

use super::*;
use crate::testing::Ticket;

/// The work of the state machine, and how long it takes on a slow machine.
#[derive(Clone, Copy, Debug)]
struct Load {
    clients: usize,
    command: Duration,
    /// How long `on_deadline` takes. The next deadline is due 250 ms after each call began.
    timers: Option<Duration>,
    /// Whether all servers restart before the minute begins, and two of them replay their logs.
    restarts: bool,
}

impl Load {
    /// Returns false for the cases in which the guarantees warn of a long failover.
    fn has_short_failovers(self) -> bool {
        let longest_call = self.command.max(self.timers.unwrap_or_default());
        longest_call < millis(500) && !self.restarts
    }
}

#[derive(Debug)]
struct Outcome {
    responses: usize,
    /// The longest time in which no client got a response.
    gap: Duration,
}

fn start(load: Load) -> Scenario {
    let timer_interval = load.timers.map(|_| millis(250));
    let machine = move || Recorder { timer_interval, ..Recorder::default() };
    let mut cluster = Scenario::with(3, Settings::default(), machine);
    for pid in ALL {
        set_speed(&mut cluster, pid, load, 1);
    }
    cluster
}

fn set_speed(cluster: &mut Scenario, pid: Pid, load: Load, factor: u32) {
    cluster.server(pid).command_delay = load.command / factor;
    cluster.server(pid).deadline_delay = load.timers.unwrap_or_default() / factor;
}

/// Lets clients at one server send one command after the other, with a pause of 50 ms at most.
fn measure(cluster: &mut Scenario, server: Pid, clients: usize, time: Duration) -> Outcome {
    let end = cluster.now() + time;
    let mut outcome = Outcome { responses: 0, gap: Duration::ZERO };
    let mut answered_at = cluster.now();
    let mut tickets: Vec<Ticket> = (0..clients).map(|_| cluster.submit(server, 0)).collect();
    for turn in (0..5).cycle() {
        cluster.run(millis(10));
        outcome.gap = outcome.gap.max(cluster.now() - answered_at);
        for ticket in tickets.iter_mut().skip(turn).step_by(5) {
            if cluster.response(*ticket).is_some() {
                outcome.responses += 1;
                answered_at = cluster.now();
                *ticket = cluster.submit(server, 0);
            }
        }
        if cluster.now() >= end {
            break;
        }
    }
    outcome
}

/// Runs the load through one server, which is `factor` times as fast as the others.
fn run(load: Load, server: Pid, factor: u32) -> (Scenario, Outcome) {
    let mut cluster = start(load);
    set_speed(&mut cluster, server, load, factor);
    if load.restarts {
        measure(&mut cluster, server, load.clients, seconds(10));
        cluster.request_snapshot(server);
        cluster.run(seconds(15));
        cluster.restart(&ALL);
        cluster.write(server, [0]);
    }
    let outcome = measure(&mut cluster, server, load.clients, seconds(60));
    (cluster, outcome)
}

#[track_caller]
fn assert_not_much_slower(load: Load, fast: Pid, factor: u32) {
    let (_, equal) = run(load, fast, 1);
    let (mut cluster, uneven) = run(load, fast, factor);
    let case = format!("{load:?}, server {fast} is {factor} times as fast: {uneven:?}, {equal:?}");
    assert!(uneven.responses >= equal.responses / 2, "{case}");
    assert!(uneven.gap <= seconds(5), "{case}");

    if load.timers.is_some() {
        let times = cluster.read_local(fast, |recorder| recorder.deadlines.clone()).unwrap();
        let recent = times.windows(2).rev().take(20);
        let longest = recent.map(|pair| pair[1].duration_since(pair[0]).unwrap()).max();
        assert!(longest.unwrap() <= seconds(5), "a deadline fires after {longest:?}: {case}");
    }
    if load.has_short_failovers() {
        cluster.kill(fast);
        let failover = cluster.write(TWO, [0]);
        assert!(failover < seconds(15), "the failover takes {failover:?}: {case}");
    }
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_backlog_of_timers_does_not_starve_the_commands_of_a_fast_leader() {
    let timers = Some(millis(400));
    let load = Load { clients: 32, command: Duration::ZERO, timers, restarts: false };
    assert_not_much_slower(load, ONE, 2);
}

#[test]
fn commands_that_take_half_a_second_are_released_while_the_backlog_shrinks() {
    let load = Load { clients: 4, command: millis(500), timers: None, restarts: false };
    let mut cluster = start(load);
    set_speed(&mut cluster, ONE, load, 2);
    let outcome = measure(&mut cluster, ONE, load.clients, seconds(30));
    assert!(outcome.gap <= seconds(3), "{outcome:?}");
}

/// The guarantees say that the leader "never waits for a voter that is down, blocked, restarting or
/// loading a snapshot".
#[test]
fn a_leader_that_has_restarted_too_does_not_wait_for_the_replay_of_the_others() {
    let mut cluster =
        start(Load { clients: 0, command: millis(100), timers: None, restarts: true });
    cluster.write(ONE, 0..120);
    cluster.request_snapshot(ONE);
    cluster.run(seconds(1));
    cluster.server(ONE).command_delay = Duration::ZERO;
    cluster.restart(&ALL);
    cluster.run(seconds(5));

    let outcome = measure(&mut cluster, ONE, 4, seconds(5));
    assert!(cluster.count(TWO) < 120, "the replay is over");
    assert!(outcome.responses > 350, "{outcome:?}");
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn no_mix_of_commands_timers_and_restarts_gets_much_slower() {
    let mut loads = Vec::new();
    for (clients, command) in [(32, 0), (16, 10), (4, 100), (1, 300), (4, 500), (3, 1_000)] {
        for timers in [None, Some(millis(50)), Some(millis(400)), Some(millis(900))] {
            for restarts in [false, true] {
                loads.push(Load { clients, command: millis(command), timers, restarts });
            }
        }
    }
    harness::seeds::run_all(0..loads.len() as u64, |case| {
        for (fast, factor) in [(ONE, 2), (THREE, 5)] {
            assert_not_much_slower(loads[case as usize], fast, factor);
        }
    });
}
