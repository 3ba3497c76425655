//! Does nothing. Only Linux lists the descriptors of a process in a way that a forked child may use.

pub(crate) struct ClosedInChildren;

impl ClosedInChildren {
    pub(crate) fn new(_endpoint: &str) -> Self {
        Self
    }
}
