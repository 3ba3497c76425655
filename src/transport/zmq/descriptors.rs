//! Corrects how libzmq handles its file descriptors on Linux.
//!
//! - Programs that the process starts inherit the epoll instances of libzmq.
//! - When the process has no descriptors left, libzmq tries to accept the same connection again and
//!   again, without a pause.

use std::fs::{self, File};
use std::io;
use std::os::fd::{BorrowedFd, RawFd};
use std::thread;
use std::time::{Duration, Instant};

use libc::{SYS_close_range, c_uint};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{Errno, FdFlags, fcntl_getfd, fcntl_setfd};
use rustix::net::{SocketFlags, accept_with};

use crate::trace::log;

/// How often to check whether the process has descriptors left.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long connections are rejected after a check that found none. The next check may be late.
const REJECT_FOR: Duration = Duration::from_secs(2);

/// Looks after the descriptors of one listener.
pub(super) struct Descriptors {
    next_check: Instant,
    /// Whether there were no descriptors left at the last check.
    is_exhausted: bool,
}

impl Descriptors {
    /// Call this after the socket was created.
    pub(super) fn new() -> Self {
        hide_epoll_from_programs();
        Self { next_check: Instant::now(), is_exhausted: false }
    }

    /// Returns when to call [`check`](Self::check) again at the latest.
    pub(super) fn max_wait(&self) -> Option<Duration> {
        self.is_exhausted.then_some(CHECK_INTERVAL)
    }

    /// Rejects new connections if the process has no descriptors left.
    pub(super) fn check(&mut self, listener: Option<RawFd>) {
        let now = Instant::now();
        let Some(listener) = listener else { return };
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        let opened = File::open("/").map_err(|error| Errno::from_io_error(&error));
        let was_exhausted = self.is_exhausted;
        self.is_exhausted = matches!(opened, Err(Some(Errno::MFILE | Errno::NFILE)));
        if self.is_exhausted {
            if !was_exhausted {
                log!(warn, "server", "no file descriptors are left: new connections are closed");
            }
            // Without the thread, libzmq goes on trying, which takes a processor but does no harm.
            let _ = thread::Builder::new().name("rejecting".into()).spawn(move || reject(listener));
        }
    }
}

/// Closes the epoll instances of this process in all programs that it starts. Other libraries do
/// that themselves, so this changes only those of libzmq.
fn hide_epoll_from_programs() {
    for entry in fs::read_dir("/proc/self/fd").into_iter().flatten().flatten() {
        let target = fs::read_link(entry.path()).unwrap_or_default();
        if target.as_os_str() != "anon_inode:[eventpoll]" {
            continue;
        }
        if let Some(number) = number(entry.file_name().as_encoded_bytes()) {
            let flags = fcntl_getfd(borrow(number)).unwrap_or(FdFlags::empty());
            let _ = fcntl_setfd(borrow(number), flags | FdFlags::CLOEXEC);
        }
    }
}

/// Accepts and closes all new connections for some time.
///
/// `accept` needs a free descriptor, and any thread could take the only one. So the current thread
/// gets a table of its own.
fn reject(listener: RawFd) -> io::Result<()> {
    keep_only(listener)?;
    let listener = borrow(listener);
    // If libzmq accepts a connection first, `accept` must not wait for the next one.
    fcntl_setfl(listener, OFlags::NONBLOCK)?;
    let deadline = Instant::now() + REJECT_FOR;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        if poll(&mut [PollFd::from_borrowed_fd(listener, PollFlags::IN)], Some(&left))? == 0 {
            return Ok(());
        }
        while accept_with(listener, SocketFlags::CLOEXEC).is_ok() {}
    }
}

/// Gives this thread a table of its own, and closes all other descriptors in it.
#[allow(unsafe_code, reason = "no crate has this system call")]
fn keep_only(descriptor: RawFd) -> io::Result<()> {
    /// Copies the table before anything is closed.
    const UNSHARE: c_uint = 1 << 1;
    let close_range = |first: c_uint, last: c_uint| {
        // SAFETY: this closes the descriptors for this thread only, which does not use them.
        let result = unsafe { libc::syscall(SYS_close_range, first, last, UNSHARE) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    let kept = c_uint::try_from(descriptor).map_err(io::Error::other)?;
    if kept > 0 {
        close_range(0, kept - 1)?;
    }
    close_range(kept + 1, c_uint::MAX)
}

/// Parses the name of an entry in `/proc/self/fd`.
fn number(name: &[u8]) -> Option<RawFd> {
    std::str::from_utf8(name).ok()?.parse().ok()
}

/// Borrows a descriptor of libzmq.
#[allow(unsafe_code, reason = "libzmq returns only the numbers of its descriptors")]
fn borrow<'a>(number: RawFd) -> BorrowedFd<'a> {
    // SAFETY: the number is not -1. If libzmq has closed the descriptor, the system calls above
    // return an error. None of them reads or writes memory.
    unsafe { BorrowedFd::borrow_raw(number) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn programs_inherit_no_epoll_instances() {
        let _socket = zmq::Context::new().socket(zmq::DEALER).unwrap();
        let inherited = || {
            let list = Command::new("ls").args(["-l", "/proc/self/fd"]).output().unwrap();
            String::from_utf8(list.stdout).unwrap().contains("eventpoll")
        };
        // Other tests may create some at any time.
        for _ in 0..1_000 {
            hide_epoll_from_programs();
            if !inherited() {
                return;
            }
        }
        panic!("programs inherit an epoll instance");
    }
}
