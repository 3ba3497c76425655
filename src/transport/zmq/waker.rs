//! Wakes the input thread, which waits on file descriptors.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use crate::transport::Waker;

/// A self-pipe: writing to one socket wakes the thread that polls the other socket.
///
/// Each clone keeps both sockets open, so either thread may exit first. If the writer were closed,
/// the reader would always be readable, and every wait would return at once. If the reader were
/// closed, `wake` would raise SIGPIPE.
#[derive(Clone, Debug)]
pub(crate) struct ZmqWaker {
    writer: Arc<UnixStream>,
    reader: Arc<UnixStream>,
}

impl Waker for ZmqWaker {
    fn wake(&self) {
        // The write fails if the socket's buffer is full. No wake-up is lost, because the unread
        // bytes already wake the input thread.
        let _ = (&*self.writer).write_all(&[1]);
    }
}

impl ZmqWaker {
    pub(super) fn new() -> io::Result<Self> {
        let (writer, reader) = UnixStream::pair()?;
        writer.set_nonblocking(true)?;
        reader.set_nonblocking(true)?;
        Ok(Self { writer: Arc::new(writer), reader: Arc::new(reader) })
    }

    pub(super) fn poll_item(&self) -> zmq::PollItem<'static> {
        zmq::PollItem::from_fd(self.reader.as_raw_fd(), zmq::POLLIN)
    }

    /// Discards the pending wake-up bytes, so that the next wait blocks again.
    pub(super) fn drain(&self) {
        let mut scratch = [0; 64];
        loop {
            match (&*self.reader).read(&mut scratch) {
                Ok(read) if read == scratch.len() => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                _ => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::transport::zmq::socket::poll;

    #[test]
    fn wake_ups_stay_until_they_are_cleared() {
        let waker = ZmqWaker::new().unwrap();
        let is_woken = || {
            let mut items = [waker.poll_item()];
            poll(&mut items, Some(Duration::ZERO)).unwrap();
            items[0].is_readable()
        };
        assert!(!is_woken());
        for wakes in [1, 64, 65, 100_000] {
            for _ in 0..wakes {
                waker.wake();
            }
            assert!(is_woken());
            waker.drain();
            assert!(!is_woken(), "after {wakes}");
        }
    }
}
