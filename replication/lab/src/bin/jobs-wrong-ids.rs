//! Serves the release of `lab::jobs` that gives its jobs wrong ids.

use std::process::ExitCode;

use lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::WrongIds)
}
