//! Does nothing. Only Linux needs the corrections, or has the system calls for them.

use std::os::fd::RawFd;
use std::time::Duration;

pub(super) struct Descriptors;

impl Descriptors {
    pub(super) fn new() -> Self {
        Self
    }

    pub(super) fn max_wait(&self) -> Option<Duration> {
        None
    }

    pub(super) fn check(&mut self, _listener: Option<RawFd>) {}
}
