//! The workload of `raft-replica`: all servers write and read while one or two of them fail.
//!
//! The history must be linearizable, and all servers must end with the same state. The workload
//! also measures the gaps: for how long the healthy servers get no response after each kind of
//! fault.

mod cluster;
mod faults;
mod pause_meter;
pub mod server;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::ValueEnum;
use fastrand::Rng;
use lab::console::log;
use lab::table::{Sample, Table};

use cluster::{Cluster, ClusterOptions};
use faults::Fault;
use pause_meter::PauseMeter;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// The faults to choose from
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Fault::value_variants().to_vec())]
    faults: Vec<Fault>,
}

pub fn soak(end: Instant, random: &mut Rng, options: &Options) -> Result<()> {
    let mut cluster = Cluster::start(options.cluster.clone())?;
    let outcome = run_rounds(&mut cluster, end, &options.faults, random);
    if let Err(error) = &outcome {
        log(&format!("the run has failed, so the history may lack the final state: {error:#}"));
    }
    // An overloaded machine can fail the run, but it cannot change this verdict.
    log(&format!("linearizable: {}", cluster.into_history().check()?));
    outcome
}

fn run_rounds(
    cluster: &mut Cluster,
    end: Instant,
    faults: &[Fault],
    random: &mut Rng,
) -> Result<()> {
    let pauses = PauseMeter::start()?;
    let mut gaps = Table::default();
    while Instant::now() < end {
        let leader = cluster.settle()?;
        let plan = plan(cluster.all().collect(), leader, faults, random);
        let Some(gap) = run_round(cluster, &plan, &pauses, random)? else { continue };
        let row = if let [(fault, _)] = plan[..] { &format!("{fault:?}") } else { "two faults" };
        let hits_leader = plan.iter().any(|(_, at)| *at == leader);
        let column = if hits_leader { "at the leader" } else { "at a follower" };
        gaps.record(row, column, Sample::Time(gap));
    }
    println!("\nThe longest gap at a healthy server, as median and range:\n\n{gaps}");
    cluster.finish()
}

/// Chooses one or two faults, and their servers. The leader fails more often than all others
/// together.
fn plan(
    mut servers: Vec<usize>,
    leader: usize,
    faults: &[Fault],
    random: &mut Rng,
) -> Vec<(Fault, usize)> {
    random.shuffle(&mut servers);
    if random.bool() {
        servers.sort_by_key(|at| *at != leader);
    }
    let faults = [(); 2].map(|()| faults[random.usize(..faults.len())]);
    let can_overlap = servers.len() >= 5 && faults.into_iter().all(Fault::can_overlap);
    let count = if can_overlap && random.u8(..3) == 0 { 2 } else { 1 };
    faults.into_iter().zip(servers).take(count).collect()
}

/// Injects and repairs the faults. Returns the longest gap, if any server stayed healthy.
fn run_round(
    cluster: &mut Cluster,
    plan: &[(Fault, usize)],
    pauses: &PauseMeter,
    random: &mut Rng,
) -> Result<Option<Duration>> {
    pauses.take_longest();
    let mut impairments = Vec::new();
    for &(fault, at) in plan {
        log(&format!("{fault:?} at server {}", cluster.pid(at)));
        impairments.push(fault.inject(cluster, at, random)?);
        thread::sleep(Duration::from_millis(random.u64(..1_000)));
    }
    // Some faults last until the other servers take a snapshot.
    let max_millis = if random.u8(..10) == 0 { 20_000 } else { 3_000 };
    thread::sleep(Duration::from_millis(random.u64(1_000..max_millis)));
    let longest = cluster.longest_gap()?;
    if let Some((gap, pid)) = longest {
        let pause = pauses.take_longest();
        log(&format!("longest gap: {gap:.1?} at server {pid}, {pause:.1?} at this machine"));
    }
    for (&(fault, at), impairment) in plan.iter().zip(impairments) {
        impairment.heal()?;
        fault.repair(cluster, at)?;
    }
    Ok(longest.map(|(gap, _)| gap))
}
