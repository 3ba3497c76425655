//! Runs the example `documents` with a state that is much larger than its memory. `lab/README.md` describes the steps.

mod experiment;
mod goals;
mod raftctl;
mod servers;
mod transfer;
mod writers;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use clap::{Parser, value_parser};
use lab::process;

use crate::experiment::{Experiment, Programs};

/// Checks the memory, restarts, catch-up, transfers and backups of three servers with a large state. Needs root.
#[derive(Parser)]
struct Args {
    /// The size of the documents of each server. The disk needs five times as much, and at least 3 GB
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = value_parser!(u64).range(200..))]
    megabytes: u64,
    /// The example `documents` of raft-service [default: build it, optimized]
    #[arg(long, value_name = "FILE")]
    documents: Option<PathBuf>,
    /// The program `raftctl` [default: build it, optimized]
    #[arg(long, value_name = "FILE")]
    raftctl: Option<PathBuf>,
}

fn main() -> Result<()> {
    let args = Args::parse();
    let programs = match (args.documents, args.raftctl) {
        (Some(documents), Some(raftctl)) => Programs { documents, raftctl },
        (documents, raftctl) => {
            let built = build()?;
            Programs {
                documents: documents.unwrap_or(built.documents),
                raftctl: raftctl.unwrap_or(built.raftctl),
            }
        }
    };
    Experiment::new(programs, args.megabytes * 1_000_000)?.run()
}

/// Builds both programs with one command, so that they share their dependencies.
fn build() -> Result<Programs> {
    eprintln!("building the programs");
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let arguments = "build --release --target-dir target --features raft-service/redb \
                     -p raftctl --bin raftctl -p raft-service --example documents";
    let mut cargo = Command::new(env!("CARGO"));
    process::run(cargo.args(arguments.split(' ')).current_dir(&root))?;
    let directory = root.join("target/release");
    Ok(Programs {
        documents: directory.join("examples/documents"),
        raftctl: directory.join("raftctl"),
    })
}
