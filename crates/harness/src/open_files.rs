//! The limit on open files, which all tests of one program share.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The most that macOS grants. Its terminals begin with 256, which a dozen clusters exceed.
const WANTED: u64 = 10_240;

/// Raises the soft limit on the open files of this process, as far as its hard limit allows.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(WANTED, |maximum| maximum.min(WANTED));
    if limit.current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), ..limit }).unwrap();
    }
}
