//! Rejects new connections while the process is out of file descriptors.
//!
//! Without a free descriptor, `accept` fails and leaves the connection pending. libzmq would then
//! retry in a busy loop, and use a whole CPU core.

use std::convert::Infallible;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::bounded;
use libc::{SYS_close_range, c_uint};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};

use super::monitor::SocketMonitor;
use crate::trace::log;

/// The time between two checks of whether the process has run out of descriptors.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long new connections are rejected after a check has found no free descriptor. This is longer
/// than `CHECK_INTERVAL`, so that there is no gap if the next check runs late.
const REJECT_FOR: Duration = Duration::from_secs(2);

/// Holds a duplicate of libzmq's listening descriptor, in order to reject connections when the
/// process is out of descriptors. The owner must drop this value before unbinding the socket.
pub(super) struct Descriptors {
    /// A duplicate of libzmq's listening descriptor. The duplicate stays valid even if libzmq
    /// closes the original.
    listener: OwnedFd,
    next_check: Instant,
    /// Whether there were no descriptors left at the last check.
    is_exhausted: bool,
}

impl Descriptors {
    /// Duplicates the listening descriptor of a socket that was just bound. `monitor` must be that
    /// socket's monitor, which reports the descriptor's number.
    #[allow(unsafe_code, reason = "libzmq returns only the number of its descriptor")]
    pub(super) fn new(_bound: &zmq::Socket, monitor: &mut SocketMonitor) -> io::Result<Self> {
        let number = monitor.await_listening()?;
        // SAFETY: libzmq keeps the descriptor open until the socket is unbound or closed. Neither
        // can happen during this call, because it borrows the socket, and `zmq::Socket` is not
        // `Sync`.
        let listener = unsafe { BorrowedFd::borrow_raw(number) }.try_clone_to_owned()?;
        Ok(Self { listener, next_check: Instant::now(), is_exhausted: false })
    }

    /// Returns how long the caller may wait before it calls [`check`](Self::check) again, or `None`
    /// if there is no limit.
    pub(super) fn max_wait(&self) -> Option<Duration> {
        self.is_exhausted.then_some(CHECK_INTERVAL)
    }

    /// Rejects new connections if the process is out of descriptors.
    pub(super) fn check(&mut self) {
        let now = Instant::now();
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        let opened = self.listener.try_clone().map_err(|error| Errno::from_io_error(&error));
        let was_exhausted = self.is_exhausted;
        self.is_exhausted = matches!(opened, Err(Some(Errno::MFILE | Errno::NFILE)));
        if self.is_exhausted {
            if !was_exhausted {
                log!(warn, "server", "no file descriptors are left: new connections are closed");
            }
            // If the thread cannot be started, libzmq keeps retrying `accept`. That wastes a CPU
            // core but does no other harm, so the error is ignored.
            let _ = start_rejecting(&self.listener);
        }
    }
}

/// Starts a thread that accepts and closes all new connections for some time.
///
/// `accept` needs a free descriptor. Freeing one in the process's shared descriptor table would not
/// be reliable, because any other thread could take it first. The new thread therefore switches to
/// a private, almost empty descriptor table. This function blocks until the thread has made that
/// switch.
#[allow(unsafe_code, reason = "the descriptor passes to another table")]
fn start_rejecting(listener: &OwnedFd) -> io::Result<()> {
    let number = listener.as_raw_fd();
    let (unsharing, unshared) = bounded::<Infallible>(0);
    thread::Builder::new().name("rejecting".into()).spawn(move || {
        // SAFETY: this thread is new, and owns no descriptors. The listener is still open, because
        // `start_rejecting` borrows it and does not return until `unsharing` is dropped.
        let listener = unsafe { keep_only(number) }?;
        drop(unsharing);
        reject(&listener)
    })?;
    let Err(_disconnected) = unshared.recv();
    Ok(())
}

fn reject(listener: &OwnedFd) -> io::Result<()> {
    // Make the listener non-blocking. libzmq may take a pending connection between the `poll` and
    // the `accept` below, and a blocking `accept` would then wait for the next connection.
    fcntl_setfl(listener, OFlags::NONBLOCK)?;
    let deadline = Instant::now() + REJECT_FOR;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        if poll(&mut [PollFd::new(listener, PollFlags::IN)], Some(&left))? == 0 {
            return Ok(());
        }
        while accept_with(listener, SocketFlags::CLOEXEC).is_ok() {}
    }
}

/// Gives the calling thread a private descriptor table, and closes everything in that table except
/// `descriptor`. Returns the thread's private copy of `descriptor`.
///
/// # Safety
///
/// `descriptor` must be open during the call. Afterwards, the thread must not use descriptors from
/// the shared table, and must not pass descriptors from its private table to another thread.
#[allow(unsafe_code, reason = "no crate has this system call")]
unsafe fn keep_only(descriptor: RawFd) -> io::Result<OwnedFd> {
    /// The flag `CLOSE_RANGE_UNSHARE`. It makes the kernel give this thread a private copy of the
    /// descriptor table before closing anything.
    const UNSHARE: c_uint = 1 << 1;
    let close_range = |first: c_uint, last: c_uint| {
        // SAFETY: the descriptors are closed only in this thread's private table, and this thread
        // does not use them.
        let result = unsafe { libc::syscall(SYS_close_range, first, last, UNSHARE) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    let kept = c_uint::try_from(descriptor).map_err(io::Error::other)?;
    if kept > 0 {
        close_range(0, kept - 1)?;
    }
    close_range(kept + 1, c_uint::MAX)?;
    // SAFETY: the descriptor was open when the table was copied, and nothing else owns the copy.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_rejecting_thread_keeps_its_listener_when_the_number_passes_to_another_socket() {
        let servers = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut to_server = TcpStream::connect(servers.local_addr().unwrap()).unwrap();
        let applications = TcpListener::bind("127.0.0.1:0").unwrap();
        let _to_application = TcpStream::connect(applications.local_addr().unwrap()).unwrap();

        let mut descriptor = OwnedFd::from(servers);
        start_rejecting(&descriptor).unwrap();
        rustix::io::dup3(&applications, &mut descriptor, rustix::io::DupFlags::CLOEXEC).unwrap();

        // A connection that its listener never accepted would be reset instead.
        assert_eq!(to_server.read(&mut [0]).unwrap(), 0);
        applications.accept().unwrap();
    }
}
