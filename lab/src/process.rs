//! Runs other programs.

use std::process::{self, Command};

use anyhow::{Context, Result, ensure};
use harness::status_field;
use nix::sched::{CloneFlags, unshare};

/// Runs a command that must succeed, and returns its output.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} ended with {}: {stdout}{stderr}", output.status);
    Ok(stdout.into_owned())
}

/// Returns a command that runs a shell script until its first error.
pub fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-ec", script]);
    command
}

/// Returns the peak resident memory of this process.
pub fn peak_memory_bytes() -> Result<usize> {
    Ok(status_field(process::id(), "VmHWM")? << 10)
}

/// Restricts further mounts to this thread and its children. They vanish with the last of these.
pub fn isolate_mounts() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS).context("cannot create a mount namespace; run as root")?;
    run(&mut shell("mount --make-rprivate /")).map(drop)
}
