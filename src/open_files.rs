//! The limit of the process for open files.

use rustix::process::{Resource, getrlimit};

/// Returns how many file descriptors the process may open.
///
/// Unauthenticated connections get a small part of them. Otherwise they could keep the application
/// from opening its files.
pub(crate) fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}
