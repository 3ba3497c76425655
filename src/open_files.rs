//! The limit of the process for open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit for tests. It is the most that macOS grants, and suffices for about a hundred clusters
/// of three.
const FOR_TESTS: u64 = 10_240;

/// Returns how many file descriptors the process may open.
///
/// Unauthenticated connections get a small part of them. Otherwise they could keep the application
/// from opening its files.
#[cfg(feature = "tls")]
pub(crate) fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Raises the soft limit for a process that runs many servers, as far as the hard limit allows.
pub(crate) fn raise_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(FOR_TESTS, |maximum| maximum.min(FOR_TESTS));
    if limit.current.is_some_and(|current| current < wanted) {
        // If the system refuses, the old limit stays, and is still enough for a few servers.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit });
    }
}
