//! The workload of `raft-cluster`: five servers exchange random messages while faults overlap.
//!
//! Each server audits its own traffic, and ends at the first violation. After the last fault, each
//! server broadcasts a final message, which reveals losses at the end of a stream.

mod audit;
mod cluster;
mod faults;
pub mod server;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;

use crate::log;
use cluster::Cluster;
use faults::{Fault, Repair};

const SERVERS: usize = 5;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub fn soak(end: Instant, random: &mut Rng) -> Result<()> {
    let mut cluster = Cluster::start()?;
    let mut active: BTreeMap<Instant, (Fault, usize, Repair)> = BTreeMap::new();
    let mut counts: BTreeMap<Fault, u64> = BTreeMap::new();
    let mut next_log = Instant::now() + LOG_INTERVAL;
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(random.u64(20..400)));
        while let Some(due) = active.first_entry().filter(|it| *it.key() < Instant::now()) {
            due.remove().2.apply(&mut cluster)?;
        }
        let (fault, duration) = Fault::choose(random);
        let at = random.usize(..SERVERS);
        if !active.values().any(|(other, server, _)| *server == at && fault.conflicts_with(*other))
        {
            let repair = fault.inject(&mut cluster, at, random)?;
            active.insert(Instant::now() + duration, (fault, at, repair));
            *counts.entry(fault).or_default() += 1;
        }
        if Instant::now() > next_log {
            next_log += LOG_INTERVAL;
            log(&cluster.summary());
        }
    }
    active.into_values().try_for_each(|(.., repair)| repair.apply(&mut cluster))?;
    cluster.finish()?;
    log(&format!("{} faults: {counts:?}", counts.values().sum::<u64>()));
    log(&format!("exactly once and in order: {}", cluster.summary()));
    Ok(())
}

/// Returns the indexes of all other servers.
fn peers_of(server: usize) -> impl Iterator<Item = usize> {
    (0..SERVERS).filter(move |peer| *peer != server)
}
