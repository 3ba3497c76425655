//! Runs `raftctl`, and measures its memory.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use lab::process;
use tempfile::NamedTempFile;

pub struct Raftctl {
    pub program: PathBuf,
}

impl Raftctl {
    /// Runs a command that must succeed. Returns its peak resident memory in bytes.
    pub fn run(&self, directory: &Path, arguments: &[&dyn AsRef<OsStr>]) -> Result<u64> {
        let measurement = NamedTempFile::new()?;
        let mut command = Command::new("time");
        command.args(["--format", "%M", "--output"]).arg(measurement.path());
        command.arg(&self.program).args(["--timeout", "10m", "--directory"]).arg(directory);
        process::run(command.args(arguments))?;
        let kibibytes: u64 = fs::read_to_string(measurement.path())?.trim().parse()?;
        Ok(kibibytes << 10)
    }
}
