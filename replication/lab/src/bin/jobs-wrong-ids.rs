//! Serves the release of `replication_lab::jobs` that gives its jobs wrong ids.

use std::process::ExitCode;

use replication_lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::WrongIds)
}
