//! Bounds the reads of a handshake by one deadline.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use socket2::Socket;

/// Reads a blocking socket, and times out at a deadline.
///
/// The socket's own timeout is not enough, because it starts over with each read. A signal
/// interrupts a read, so regular signals would keep a loop such as `read_exact` waiting for ever.
pub(crate) struct DeadlineReader<'a> {
    socket: &'a Socket,
    deadline: Instant,
}

impl<'a> DeadlineReader<'a> {
    /// Creates a reader whose deadline is `timeout` from now.
    pub(crate) fn new(socket: &'a Socket, timeout: Duration) -> Self {
        Self { socket, deadline: Instant::now() + timeout }
    }
}

impl Read for DeadlineReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        // Treat less than a millisecond as expired. A very short socket timeout could be rounded
        // down to zero, which means "wait forever".
        if left < Duration::from_millis(1) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match self.socket.set_read_timeout(Some(left)) {
            // On macOS, setting any socket option fails once the peer has closed the connection.
            // Ignore that error and read anyway. A read on a closed connection cannot block, and it
            // may return the TLS alert that says why the peer rejected this server.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            result => result?,
        }
        self.socket.read(buffer)
    }
}
