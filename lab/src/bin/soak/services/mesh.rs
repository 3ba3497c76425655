//! Four services call each other and exchange messages, while these steps happen:
//!
//! 1. A rolling restart, which must fail no call and no stop.
//! 2. A restart with a backlog that outlasts the 8 s of a stop in trouble, which must lose nothing.
//! 3. Random [`faults`], which overlap.
//! 4. The recovery: calls must soon succeed again at the offered rate.
//! 5. All services stop, and the [`Ledger`] is audited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{array, thread};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use nix::sys::signal::Signal;

use super::SERVERS;
use super::cluster::{Cluster, Target, pid_of};
use super::faults::{self, Fault, Repair};
use super::ledger::{Ledger, TROUBLE_TIMEOUT};
use super::load::Burst;
use super::program::Request;

/// How long the last calls and messages of a restart may stay under way.
const MAX_SETTLING: Duration = Duration::from_secs(10);

const TIME_OF_FAULTS: Duration = Duration::from_secs(20);

/// Enough for a stop that began with the last fault and times out or is killed, and for a restart.
/// It counts from the last slow message, if the faults have left a backlog.
const MAX_RECOVERY: Duration = Duration::from_secs(20);

/// Returns a summary.
pub fn run(cluster: &mut Cluster, random: &mut Rng) -> Result<String> {
    restart_each(cluster, random)?;
    let long_stop = restart_with_backlog(cluster, random)?;
    let fault_count = inject_faults(cluster, random)?;
    let recovery = recover(cluster)?;
    finish(cluster)?;
    let summary = cluster.ledger().audit()?;
    Ok(format!(
        "a stop of {} s, {fault_count} faults, recovered in {} s; {summary}",
        long_stop.as_secs(),
        recovery.as_secs(),
    ))
}

fn restart_each(cluster: &mut Cluster, random: &mut Rng) -> Result<()> {
    cluster.run_until("the services to connect", Ledger::are_connected)?;
    for at in 0..SERVERS {
        cluster.run_for(Duration::from_millis(random.u64(100..800)))?;
        faults::request_stop(cluster, at, random)?;
        cluster.await_exit(at)?;
        cluster.run_until("the services to connect", Ledger::are_connected)?;
    }
    settle(cluster, Ledger::audit_rolling_restart).context("the rolling restart has failed")
}

/// Stops a service that has a backlog, while the sender's window for it is full. Returns how long
/// the stop took.
fn restart_with_backlog(cluster: &mut Cluster, random: &mut Rng) -> Result<Duration> {
    let mut servers: [usize; SERVERS] = array::from_fn(|at| at);
    random.shuffle(&mut servers);
    let [sender, stopping, reader, _] = servers;
    // The inbox closes before the results leave, and the sender must still wait for the exit.
    let (results, last_bursts) = match random.u8(..3) {
        0 => ("no results", vec![]),
        1 => ("results for a slow reader", vec![Burst::SLOW_FLOOD]),
        _ => ("results for a reader that pauses", vec![Burst::PAUSE, Burst::FLOOD]),
    };
    cluster.note(&format!("server {} gets a backlog, and has {results}", pid_of(stopping)))?;
    cluster.request(stopping, &Request::SendLast(pid_of(reader), last_bursts));
    cluster.request(sender, &Request::Send(pid_of(stopping), vec![Burst::BACKLOG]));
    cluster.run_until("a slow message", |ledger| ledger.last_slow_message().is_some())?;
    cluster.run_for(Duration::from_secs(1))?;

    let began = Instant::now();
    faults::request_stop(cluster, stopping, random)?;
    // The flood must meet a draining inbox. `run_for` would replace a process that ends too early.
    thread::sleep(Duration::from_secs(1));
    cluster.request(sender, &Request::Send(pid_of(stopping), vec![Burst::FLOOD]));
    cluster.await_exit(stopping)?;
    let duration = began.elapsed();

    settle(cluster, Ledger::audit_lossless).context("the restart with a backlog has failed")?;
    ensure!(duration > TROUBLE_TIMEOUT, "the backlog has lasted for only {duration:?}");
    Ok(duration)
}

/// Waits until all that has begun by now passes an audit.
fn settle(cluster: &mut Cluster, audit: fn(&Ledger, Instant) -> Result<()>) -> Result<()> {
    let end = Instant::now();
    loop {
        cluster.run_for(Duration::from_millis(200))?;
        let verdict = audit(&cluster.ledger(), end);
        if verdict.is_ok() || end.elapsed() > MAX_SETTLING {
            return verdict;
        }
    }
}

/// Returns the number of faults, once the last one is repaired.
fn inject_faults(cluster: &mut Cluster, random: &mut Rng) -> Result<usize> {
    let mut active: BTreeMap<Instant, (Fault, usize, Repair)> = BTreeMap::new();
    let mut count = 0;
    let end = Instant::now() + TIME_OF_FAULTS;
    while Instant::now() < end {
        cluster.run_for(Duration::from_millis(random.u64(20..1_000)))?;
        while let Some(due) = active.first_entry().filter(|it| *it.key() < Instant::now()) {
            let (.., repair) = due.remove();
            repair.apply(cluster)?;
        }
        let (fault, duration) = Fault::choose(random);
        let at = random.usize(..SERVERS);
        // A fault that is skipped must not change the ones that follow.
        let mut details = random.fork();
        if !active.values().any(|(other, server, _)| (*other, *server) == (fault, at)) {
            cluster.note(&format!("{fault:?} at server {} for {duration:?}", at + 1))?;
            let repair = fault.inject(cluster, at, &mut details)?;
            active.insert(Instant::now() + duration, (fault, at, repair));
            count += 1;
        }
    }
    for (.., repair) in active.into_values() {
        repair.apply(cluster)?;
    }
    cluster.note("the faults have ended")?;
    Ok(count)
}

/// Waits until all calls succeed at the offered rate, and returns how long that took.
fn recover(cluster: &mut Cluster) -> Result<Duration> {
    let began = Instant::now();
    loop {
        let delay = began.elapsed();
        let since = Instant::now();
        cluster.run_for(Duration::from_secs(2))?;
        let Some(shortfall) = cluster.ledger().shortfall(&(since..Instant::now())) else {
            return Ok(delay);
        };
        let busy_until = cluster.ledger().last_slow_message().map_or(began, |at| at.max(began));
        ensure!(busy_until.elapsed() < MAX_RECOVERY, "{delay:.0?} after the faults, {shortfall}");
    }
}

/// Ends the load, and then all services.
fn finish(cluster: &mut Cluster) -> Result<()> {
    // A service that loses messages to one that has stopped would fail, which excuses losses.
    for at in 0..SERVERS {
        cluster.request(at, &Request::Quiet);
    }
    cluster.run_until("the end of the load", Ledger::have_all_flushed)?;
    for at in 0..SERVERS {
        cluster.signal(at, Signal::SIGTERM, Target::Process)?;
    }
    (0..SERVERS).try_for_each(|at| cluster.await_exit(at))
}
