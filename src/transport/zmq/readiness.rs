//! Sockets that are watched through their file descriptors.

use std::io;

/// A socket that rarely receives anything. It costs no system call while its file descriptor shows
/// nothing.
///
/// The descriptor (`ZMQ_FD`) is edge-triggered: it shows new messages only after
/// [`receive`](Self::receive) has returned `None`.
pub(super) struct EdgeTriggered {
    socket: zmq::Socket,
    /// Whether the socket may have a message.
    ready: bool,
}

impl EdgeTriggered {
    pub(super) fn new(socket: zmq::Socket) -> Self {
        Self { socket, ready: true }
    }

    /// Returns the item to poll.
    pub(super) fn poll_item(&self) -> io::Result<zmq::PollItem<'static>> {
        Ok(zmq::PollItem::from_fd(self.socket.get_fd()?, zmq::POLLIN))
    }

    /// Makes the next [`receive`](Self::receive) check the socket.
    pub(super) fn rearm(&mut self) {
        self.ready = true;
    }

    /// Returns all parts of the next message, or `None` if there is none.
    pub(super) fn receive(&mut self) -> Option<Vec<zmq::Message>> {
        if !self.ready {
            return None;
        }
        let Ok(first) = self.socket.recv_msg(zmq::DONTWAIT) else {
            self.ready = false;
            return None;
        };
        let mut parts = vec![first];
        while parts.last().is_some_and(zmq::Message::get_more) {
            parts.push(next_part(&self.socket).ok()?);
        }
        Some(parts)
    }
}

/// Receives a further part of a message. It is already there, since libzmq delivers only complete
/// messages.
pub(super) fn next_part(socket: &zmq::Socket) -> io::Result<zmq::Message> {
    loop {
        match socket.recv_msg(0) {
            Err(zmq::Error::EINTR) => {}
            part => return Ok(part?),
        }
    }
}
