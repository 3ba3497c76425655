//! Does nothing. Only Linux lists the descriptors of a process in a way that a forked child may use.

use std::os::fd::AsFd;

pub(crate) struct ClosedInChildren;

impl ClosedInChildren {
    pub(crate) fn new(_listener: impl AsFd) -> Self {
        Self
    }
}
