//! Serves the release of `lab::jobs` that no longer panics.

use std::process::ExitCode;

use lab::jobs::{Release, serve};

fn main() -> ExitCode {
    serve(Release::Corrected)
}
