//! Builds the programs of the workspace.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::Result;
use lab::process::run;

/// Builds `raft-kv` and `raftctl`, and returns their directory. `PROGRAMS` can name another one.
pub fn programs() -> Result<PathBuf> {
    build("-p raft-kv -p raftctl")
}

/// Builds the example `bookings` of `raft-service`, and returns its path. With `PROGRAMS`, it is in
/// `examples/` there.
pub fn bookings() -> Result<PathBuf> {
    Ok(build("-p raft-service --example bookings")?.join("examples/bookings"))
}

/// Builds the example `documents` of `raft-service` as [`bookings`] does, and `raftctl` beside it.
/// Returns their directory.
pub fn documents_and_raftctl() -> Result<PathBuf> {
    build(
        "--features raft-service/openapi -p raft-service --example documents -p raftctl --bin raftctl",
    )
}

/// Builds `raft-kv` for a measurement, and returns its path. `PROGRAMS` can name its directory.
pub fn optimized_raft_kv() -> Result<PathBuf> {
    Ok(build_into("release", "--release -p raft-kv")?.join("raft-kv"))
}

fn build(targets: &str) -> Result<PathBuf> {
    let optimization = "--config=profile.test.package.raft-replica.opt-level=2";
    build_into("debug", &format!("--profile test {optimization} {targets}"))
}

/// `directory` is where the profile that `arguments` select puts its programs.
fn build_into(directory: &str, arguments: &str) -> Result<PathBuf> {
    if let Some(directory) = env::var_os("PROGRAMS") {
        return Ok(fs::canonicalize(directory)?);
    }
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let arguments = format!("build {arguments} --target-dir ../target");
    run(Command::new(env!("CARGO")).args(arguments.split(' ')).current_dir(&workspace))?;
    Ok(workspace.join("../target").join(directory))
}
