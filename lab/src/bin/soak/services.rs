//! The workloads of `Service`, in rounds. A round runs a [`pipeline`], and then a [`mesh`].
//!
//! Each part has a new cluster, with TLS if the round's seed is odd.

mod cluster;
mod faults;
mod ledger;
mod load;
mod mesh;
mod pipeline;
mod process;
pub mod program;
mod records;
pub mod stage;

use std::time::Instant;

use anyhow::{Context, Result};
use fastrand::Rng;
use lab::console::log;

use crate::Workload;
use cluster::Cluster;

const SERVERS: usize = 4;

/// A part of a round.
pub struct Part {
    workload: Workload,
    run: fn(&mut Cluster, &mut Rng) -> Result<String>,
}

pub const PIPELINE: Part = Part { workload: Workload::Pipeline, run: pipeline::run };
pub const MESH: Part = Part { workload: Workload::Services, run: mesh::run };

/// Runs rounds with consecutive seeds.
pub fn soak(end: Instant, first_seed: u64, parts: &[Part]) -> Result<()> {
    let mut seed = first_seed;
    loop {
        for part in parts {
            let mut cluster = Cluster::start(part.workload, seed)?;
            let summary = (part.run)(&mut cluster, &mut Rng::with_seed(seed))
                .inspect_err(|_| cluster.print_journal())
                .with_context(|| format!("the round with seed {seed} has failed"))?;
            log(&format!("seed {seed}: {summary}"));
        }
        if Instant::now() > end {
            return Ok(());
        }
        seed = seed.wrapping_add(1);
    }
}
