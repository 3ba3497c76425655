//! Serves the first release of the job queue in `replication_lab::jobs`.

use std::process::ExitCode;

use replication_lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::First)
}
