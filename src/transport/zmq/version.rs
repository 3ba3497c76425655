//! The version of libzmq.

use std::fmt;

/// The libzmq that this library is linked with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Libzmq {
    /// Its version: major, minor, patch.
    pub version: (i32, i32, i32),
}

/// Returns the version of the libzmq that this library is linked with.
///
/// ```
/// println!("{}", raft_cluster::libzmq()); // such as "libzmq 4.3.4"
/// ```
pub fn libzmq() -> Libzmq {
    Libzmq { version: zmq::version() }
}

impl fmt::Display for Libzmq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (major, minor, patch) = self.version;
        write!(f, "libzmq {major}.{minor}.{patch}")
    }
}
