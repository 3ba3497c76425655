//! The workload of `Service`: four services call each other and exchange messages, in rounds.
//!
//! Each round has a new cluster, with TLS if the round's seed is odd, and takes these steps:
//!
//! 1. A rolling restart, which must fail no call and no stop.
//! 2. Random [`faults`], which overlap.
//! 3. The recovery: calls must soon succeed again at the offered rate.
//! 4. All services stop, and the [`ledger`] of the round is audited.

mod cluster;
mod faults;
mod ledger;
pub mod program;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use lab::console::log;

use cluster::Cluster;
use faults::{Fault, Repair};

const SERVERS: usize = 4;

/// How long the last calls and messages of a rolling restart may stay under way.
const MAX_SETTLING: Duration = Duration::from_secs(10);

const TIME_OF_FAULTS: Duration = Duration::from_secs(20);

/// Enough for a stop that began with the last fault and takes its whole time, and for a restart.
const MAX_RECOVERY: Duration = Duration::from_secs(20);

/// Runs rounds with consecutive seeds.
pub fn soak(end: Instant, first_seed: u64) -> Result<()> {
    let mut seed = first_seed;
    loop {
        let mut cluster = Cluster::start(seed)?;
        let summary = run_round(&mut cluster, &mut Rng::with_seed(seed))
            .inspect_err(|_| cluster.print_journal())
            .with_context(|| format!("the round with seed {seed} has failed"))?;
        log(&format!("seed {seed}: {summary}"));
        if Instant::now() > end {
            return Ok(());
        }
        seed = seed.wrapping_add(1);
    }
}

fn run_round(cluster: &mut Cluster, random: &mut Rng) -> Result<String> {
    restart_each(cluster, random)?;
    let fault_count = inject_faults(cluster, random)?;
    let recovery = recover(cluster)?;
    cluster.finish()?;
    let summary = cluster.ledger().audit()?;
    Ok(format!("{fault_count} faults, recovered in {} s; {summary}", recovery.as_secs()))
}

fn restart_each(cluster: &mut Cluster, random: &mut Rng) -> Result<()> {
    cluster.await_ready()?;
    for at in 0..SERVERS {
        cluster.run_for(Duration::from_millis(random.u64(100..800)))?;
        faults::request_stop(cluster, at, random)?;
        cluster.await_exit(at)?;
        cluster.await_ready()?;
    }
    let end = Instant::now();
    loop {
        cluster.run_for(Duration::from_millis(200))?;
        let verdict = cluster.ledger().audit_rolling_restart(end);
        if verdict.is_ok() || end.elapsed() > MAX_SETTLING {
            return verdict.context("the rolling restart has failed");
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
        ensure!(began.elapsed() < MAX_RECOVERY, "{delay:.0?} after the faults, {shortfall}");
    }
}
