//! A stub of the `descriptors` module for systems other than Linux. On Linux, that module rejects
//! new connections while the process is out of file descriptors. Other systems lack the necessary
//! system calls.

use std::io;
use std::time::Duration;

use super::monitor::SocketMonitor;

pub(super) struct Descriptors;

impl Descriptors {
    pub(super) fn new(_bound: &zmq::Socket, monitor: &mut SocketMonitor) -> io::Result<Self> {
        monitor.await_listening()?;
        Ok(Self)
    }

    pub(super) fn max_wait(&self) -> Option<Duration> {
        None
    }

    pub(super) fn check(&mut self) {}
}
