//! Runs servers of `raft-replica` on machines of their own, with disks and networks that fail, under load.
//! Measures for how long the other servers get no responses. Checks that the history of all writes and reads
//! is linearizable, and that all servers have the same state in the end.
//!
//! ```text
//! cargo run --release --bin failover -- --minutes 30
//! ```

mod cluster;
mod counters;
mod disk;
mod faults;
mod history;
mod machine;
mod network;
mod server;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;
use std::{env, thread};

use clap::{Parser, ValueEnum};
use fastrand::Rng;
use lab::Result;

use cluster::{Cluster, Log};
use faults::Fault;
use machine::Probe;

/// Lets servers of `raft-replica` fail under load, and checks that no write is lost or doubled.
///
/// This needs root on Linux, for loop devices and network namespaces.
#[derive(Debug, Parser)]
struct Args {
    /// How long to run, in minutes
    #[arg(long, value_name = "N", default_value_t = 3.0)]
    minutes: f64,
    /// How many servers there are. With five or more, two can fail at once
    #[arg(long, value_name = "N", default_value_t = 5)]
    servers: u32,
    /// How many writes of a server may wait for responses
    #[arg(long, value_name = "N", default_value_t = 256)]
    pending: usize,
    /// What may happen to a server. The default is everything
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    faults: Vec<Fault>,
    /// The seed of the choice of the faults. The default is random
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Print the events of all servers
    #[arg(long)]
    verbose: bool,
    /// Run a server
    #[arg(long, hide = true)]
    role: Option<String>,
}

fn main() -> Result<()> {
    let mut args = Args::parse();
    if let Some(role) = &args.role {
        return server::run(role);
    }
    if args.faults.is_empty() {
        args.faults = Fault::value_variants().to_vec();
    }
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..));
    writeln!(io::stdout(), "seed {seed}")?;
    disk::enter_own_mounts()?;
    // The folder for temporary files may be in memory.
    let program = env::current_exe()?;
    let folder = tempfile::tempdir_in(program.parent().ok_or("the program has no folder")?)?;
    let log = Log::new(args.verbose);
    let mut cluster = Cluster::start(folder.path(), args.servers, args.pending, log)?;
    let probe = Probe::start(folder.path())?;
    let outcome = soak(&mut cluster, &probe, &args, Rng::with_seed(seed));
    match &outcome {
        Ok(summary) => writeln!(io::stdout(), "{summary}")?,
        Err(error) => writeln!(
            io::stdout(),
            "the run has failed, so the history may lack the final state: {error}"
        )?,
    }
    // An overloaded machine can fail the run, but it cannot change this verdict.
    match cluster.into_history().check() {
        Ok(summary) => log.print(&format!("linearizable: {summary}")),
        Err(violation) => {
            log.print(&format!("NOT linearizable: {violation}"));
            return Err("the history is not linearizable".into());
        }
    }
    outcome.map(drop)
}

/// Injects faults until the time is over. Returns a summary of the pauses and the final states.
fn soak(cluster: &mut Cluster, probe: &Probe, args: &Args, mut random: Rng) -> Result<String> {
    let lasts = Duration::try_from_secs_f64(args.minutes * 60.0)?;
    let mut gaps = BTreeMap::new();
    while cluster.log.elapsed() < lasts {
        let (kind, gap) = round(cluster, probe, &args.faults, &mut random)?;
        gaps.entry(kind).or_insert_with(Vec::new).push(gap);
    }
    Ok(table(gaps) + &cluster.finish()?)
}

/// Lets one or two servers fail for a while. Returns what has happened, and the longest time without a
/// response at the others.
fn round(
    cluster: &mut Cluster,
    probe: &Probe,
    faults: &[Fault],
    random: &mut Rng,
) -> Result<(String, Duration)> {
    let leader = cluster.settle()?;
    probe.take_longest();
    let mut victims: Vec<usize> = cluster.all().collect();
    random.shuffle(&mut victims);
    if random.bool() {
        // The leader fails as often as all others together.
        victims.sort_by_key(|at| *at != leader);
    }
    let mut choose = || random.choice(faults).copied().ok_or("there are no faults");
    let mut hits = vec![(choose()?, victims[0]), (choose()?, victims[1])];
    let can_be_two = victims.len() >= 5 && hits.iter().all(|(fault, _)| fault.can_be_one_of_two());
    if !can_be_two || random.u8(..3) > 0 {
        hits.truncate(1);
    }
    for (fault, at) in &hits {
        cluster.log.print(&format!("{fault} {}", cluster.pid(*at)));
        fault.begin(cluster, *at, random)?;
        thread::sleep(Duration::from_millis(random.u64(..1_000)));
    }
    // Some faults last until the others have taken a snapshot.
    let longest = if random.u8(..10) == 0 { 20_000 } else { 3_000 };
    thread::sleep(Duration::from_millis(random.u64(1_000..longest)));
    let (gap, pid) = cluster.longest_gap()?.unwrap_or_default();
    let [millis, pause] = [gap, probe.take_longest()].map(|time| time.as_millis());
    cluster
        .log
        .print(&format!("longest gap: {millis} ms at server {pid}, {pause} ms at this machine"));
    hits.iter().try_for_each(|(fault, at)| fault.end(cluster, *at))?;
    let whom = if victims[0] == leader { "leader" } else { "follower" };
    let what = if let [(fault, _)] = hits[..] { fault.to_string() } else { "two".to_owned() };
    Ok((format!("{what} {whom}"), gap))
}

/// Returns a table of the longest times without a response.
fn table(gaps: BTreeMap<String, Vec<Duration>>) -> String {
    let mut table =
        format!("{:<20} {:>5} {:>10} {:>10}\n", "longest gap", "times", "median", "longest");
    for (what, mut gaps) in gaps {
        gaps.sort_unstable();
        let millis = |gap: Option<&Duration>| gap.map_or(0, Duration::as_millis);
        let (median, longest) = (millis(gaps.get(gaps.len() / 2)), millis(gaps.last()));
        table += &format!("{what:<20} {:>5} {median:>7} ms {longest:>7} ms\n", gaps.len());
    }
    table
}
