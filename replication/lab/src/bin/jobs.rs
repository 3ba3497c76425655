//! Serves the first release of the job queue in `lab::jobs`.

use std::process::ExitCode;

use lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::First)
}
