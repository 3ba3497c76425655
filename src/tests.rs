//! Tests that span several modules, and helpers that the unit tests share. None of this is part of
//! the library. The module `testing`, in contrast, is public, and serves the tests of applications.

pub(crate) mod fixtures;
mod model;
mod restored_job;
#[cfg(target_os = "linux")]
pub(crate) mod sigpipe;
mod sim;
