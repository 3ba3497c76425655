//! The workload of `raft-cluster`: five servers exchange random messages while faults overlap.
//!
//! Each server audits its own traffic, and ends at the first violation. After the last fault, each
//! server broadcasts a final message, which reveals losses at the end of a stream.

mod audit;
mod cluster;
mod faults;
mod members;
pub mod server;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use lab::console::log;

use cluster::Cluster;
use faults::{Fault, Repair};
use members::SERVERS;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A fault that lasts until its repair.
struct Active {
    fault: Fault,
    server: usize,
    repair: Repair,
}

pub fn soak(end: Instant, random: &mut Rng) -> Result<()> {
    let mut cluster = Cluster::start()?;
    let mut active: BTreeMap<Instant, Active> = BTreeMap::new();
    let mut counts: BTreeMap<Fault, u64> = BTreeMap::new();
    let mut next_log = Instant::now() + LOG_INTERVAL;
    while Instant::now() < end {
        thread::sleep(Duration::from_millis(random.u64(20..400)));
        while let Some(due) = active.first_entry().filter(|it| *it.key() < Instant::now()) {
            due.remove().repair.apply(&mut cluster)?;
        }
        let (fault, duration) = Fault::choose(random);
        let at = random.usize(..SERVERS);
        let conflicts = |other: &Active| other.server == at && fault.conflicts_with(other.fault);
        if !active.values().any(conflicts) {
            let repair = fault.inject(&mut cluster, at, random)?;
            active.insert(Instant::now() + duration, Active { fault, server: at, repair });
            *counts.entry(fault).or_default() += 1;
        }
        if Instant::now() > next_log {
            next_log += LOG_INTERVAL;
            log(&cluster.summary());
        }
    }
    for Active { repair, .. } in active.into_values() {
        repair.apply(&mut cluster)?;
    }
    cluster.finish()?;
    log(&format!("{} faults: {counts:?}", counts.values().sum::<u64>()));
    log(&format!("exactly once and in order: {}", cluster.summary()));
    Ok(())
}
