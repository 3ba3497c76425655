//! Does nothing. Only Linux provides the system calls for this.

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
