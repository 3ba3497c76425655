//! Serves the release of `replication_lab::jobs` that no longer panics.

use std::process::ExitCode;

use replication_lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::Corrected)
}
