//! An outgoing connection, and its implementation for a cluster without keys.

use std::io;
use std::time::Duration;

use super::held::Held;
use super::shared;
use super::socket::{set_common, whole_millis};
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::link::wire;

/// The longest time for a handshake. It is shorter than the time after which the peer gives up.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);

/// How many messages may wait for one peer. Without a limit, they would pile up for a peer that
/// reads nothing but keeps asking for frames to be resent. [`Held`] bounds the bodies, so this
/// bounds the headers, of [`HEADER_LEN`](wire::HEADER_LEN) bytes each.
const SEND_HWM: i32 = 1 << 15;

/// The largest message part that is accepted from a peer, in bytes. The commands of a handshake are
/// smaller.
const MAX_RECEIVED: i64 = 4_096;

/// A connection whose handshake has succeeded.
pub(super) trait Connection: Send {
    /// Returns whether the connection still exists.
    fn is_open(&self) -> bool;

    /// Returns whether both ends of the connection use keys of this keyring.
    fn matches(&self, keys: &Keyring) -> bool;

    /// Sends a frame, or drops it if too much is waiting. An error means that the connection is lost.
    fn send(&mut self, frame: Frame) -> io::Result<()>;

    /// Closes the connection. Waiting frames may still be sent for up to `linger`.
    fn close(self: Box<Self>, linger: Duration);
}

/// A DEALER socket that sends each frame as one message.
pub(super) struct PlainConnection {
    socket: zmq::Socket,
    held: Held,
}

impl PlainConnection {
    /// Connects, and blocks until the handshake of libzmq is complete.
    pub(super) fn open(context: &zmq::Context, url: &str, held: Held) -> io::Result<Self> {
        let socket = context.socket(zmq::DEALER)?;
        set_common(&socket, url)?;
        socket.set_sndhwm(SEND_HWM)?;
        // Peers send nothing on this connection. If another program does, it must not fill the memory.
        socket.set_rcvhwm(1)?;
        socket.set_maxmsgsize(MAX_RECEIVED)?;
        // The socket accepts messages only while it is connected, and never connects again.
        socket.set_immediate(true)?;
        socket.set_reconnect_ivl(-1)?;
        socket.connect(url)?;
        // This processes the socket's pending commands. From now on, its descriptor signals only a
        // complete handshake or a lost connection.
        if is_writable(&socket)? {
            return Ok(Self { socket, held });
        }
        let descriptor = zmq::PollItem::from_fd(socket.get_fd()?, zmq::POLLIN);
        match zmq::poll(&mut [descriptor], whole_millis(HANDSHAKE_TIMEOUT))? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ if is_writable(&socket)? => Ok(Self { socket, held }),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl Connection for PlainConnection {
    /// If the peer is slow, the socket may be full although it is connected.
    fn is_open(&self) -> bool {
        !self.held.is_empty() || is_writable(&self.socket).unwrap_or(false)
    }

    fn matches(&self, _keys: &Keyring) -> bool {
        false
    }

    /// Shares the body of the frame with libzmq instead of copying it. Drops the frame if [too many
    /// messages](SEND_HWM) or [too many bytes](Held) are waiting.
    fn send(&mut self, frame: Frame) -> io::Result<()> {
        let header = wire::encode_header(&frame.header, &frame.payload);
        let body = frame.payload.body;
        if !body.is_empty() && !self.held.admits(body.len()) {
            return Ok(());
        }
        let more = if body.is_empty() { 0 } else { zmq::SNDMORE };
        match self.socket.send(&header[..], zmq::DONTWAIT | more) {
            Err(zmq::Error::EAGAIN) if !self.held.is_empty() => return Ok(()),
            sent => sent?,
        }
        if !body.is_empty() {
            shared::send(&mut self.socket, body, &self.held)?;
        }
        Ok(())
    }

    fn close(self: Box<Self>, linger: Duration) {
        set_linger(&self.socket, linger);
    }
}

/// Lets a socket send its waiting messages for this long after it is dropped.
pub(super) fn set_linger(socket: &zmq::Socket, linger: Duration) {
    let millis = i32::try_from(linger.as_millis()).unwrap_or(i32::MAX);
    // If this fails, the socket keeps its linger time of zero.
    let _ = socket.set_linger(millis);
}

fn is_writable(socket: &zmq::Socket) -> io::Result<bool> {
    Ok(socket.get_events()?.contains(zmq::POLLOUT))
}
