//! A stub of the `fork` module for systems other than Linux, where forked children keep the server's sockets. Only
//! Linux offers a way to list a process's descriptors that is safe to use in a forked child.

use std::os::fd::AsFd;

pub(crate) struct ClosedInChildren;

impl ClosedInChildren {
    pub(crate) fn new(_listener: impl AsFd) -> Self {
        Self
    }
}
