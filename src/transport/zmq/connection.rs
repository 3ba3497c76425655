//! An outgoing connection of libzmq.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use socket2::Socket;

use super::shared;
use super::socket::{set_common, whole_millis};
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::link::wire;
use crate::transport::net::{Candidate, Connection, Held, OpenError, Opener};

/// The time between two checks for a lost connection. Polling is necessary because libzmq does not
/// notify the output thread of the loss.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How many messages libzmq may queue for one peer. Without a limit, messages would pile up for a
/// peer that reads nothing but keeps asking for frames to be resent. [`Held`] already limits the
/// memory for bodies. This limit is needed for the headers, which take
/// [`HEADER_LEN`](wire::HEADER_LEN) bytes each.
const SEND_HWM: i32 = 1 << 15;

/// The largest message part that an outgoing socket accepts from the other side, in bytes. A peer
/// sends only libzmq's handshake commands in this direction, and they are smaller than this.
const MAX_RECEIVED: i64 = 4_096;

/// Opens libzmq connections to one peer.
///
/// The connection attempt first resolves the peer's name and tests the address with a plain socket.
/// The opener then closes that socket, and lets libzmq connect to the same numeric address. This
/// avoids two problems. First, libzmq aborts the process if connecting fails with an error that it
/// does not expect, and a remote firewall can cause such an error. The test normally hits that
/// error before libzmq can. Second, libzmq would resolve a host name on its I/O thread, which
/// stalls all other connections until DNS answers.
pub(super) struct ZmqOpener {
    pub(super) context: Arc<zmq::Context>,
    /// How many bytes of bodies may wait in libzmq. A single body may exceed this limit.
    pub(super) max_held: usize,
}

impl Opener for ZmqOpener {
    fn open(
        &self,
        test_socket: Socket,
        candidate: &Candidate,
        _keys: Option<&Arc<Keyring>>,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, OpenError> {
        drop(test_socket);
        let held = Held::new(self.max_held);
        let connection = ZmqConnection::open(&self.context, &candidate.url, held, timeout)?;
        Ok(Box::new(connection))
    }
}

/// A DEALER socket that sends each frame as one message.
struct ZmqConnection {
    socket: zmq::Socket,
    held: Held,
    /// When to check whether the connection still exists.
    check_at: Duration,
}

impl ZmqConnection {
    /// Connects, and blocks until the handshake of libzmq is complete.
    fn open(context: &zmq::Context, url: &str, held: Held, timeout: Duration) -> io::Result<Self> {
        let socket = context.socket(zmq::DEALER)?;
        set_common(&socket, url)?;
        socket.set_sndhwm(SEND_HWM)?;
        // A peer sends no messages on this connection. Limit incoming messages anyway, so that an
        // unrelated program at this address cannot fill this process's memory.
        socket.set_rcvhwm(1)?;
        socket.set_maxmsgsize(MAX_RECEIVED)?;
        // Make the socket writable only while it is connected, and disable libzmq's automatic
        // reconnection. The `Connector` decides when to reconnect.
        socket.set_immediate(true)?;
        socket.set_reconnect_ivl(-1)?;
        socket.connect(url)?;
        // As a side effect, `is_writable` processes libzmq's pending internal commands for the
        // socket. After that, the socket's descriptor becomes readable only when the handshake
        // completes or the connection is lost, so the poll below waits for exactly these two
        // outcomes.
        if is_writable(&socket)? {
            return Ok(Self { socket, held, check_at: Duration::ZERO });
        }
        let descriptor = zmq::PollItem::from_fd(socket.get_fd()?, zmq::POLLIN);
        match zmq::poll(&mut [descriptor], whole_millis(timeout))? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ if is_writable(&socket)? => Ok(Self { socket, held, check_at: Duration::ZERO }),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Returns whether the connection is still open. A socket stops being writable when it loses
    /// its connection, but also when a slow peer lets its queue fill up. So the connection also
    /// counts as open while bodies are queued.
    fn is_open(&self) -> bool {
        !self.held.is_empty() || is_writable(&self.socket).unwrap_or(false)
    }

    /// Queues a frame in libzmq, without copying the body. Silently drops the frame if [too many
    /// messages](SEND_HWM) or [too many bytes](Held) are already queued.
    fn try_send(&mut self, frame: Frame) -> io::Result<()> {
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
}

impl Connection for ZmqConnection {
    fn poll(&mut self, now: Duration) -> bool {
        if now < self.check_at {
            return true;
        }
        // Align the next check to a multiple of `CHECK_INTERVAL`. All connections of the server are
        // then due at the same time, and the output thread wakes only once for all of them.
        let late = Duration::from_secs_f64(now.as_secs_f64() % CHECK_INTERVAL.as_secs_f64());
        self.check_at = now - late + CHECK_INTERVAL;
        self.is_open()
    }

    fn poll_timeout(&self) -> Option<Duration> {
        Some(self.check_at)
    }

    fn matches(&self, _keys: &Keyring) -> bool {
        false
    }

    fn send(&mut self, frame: Frame) -> io::Result<()> {
        let sent = self.try_send(frame);
        if sent.is_err() {
            self.check_at = Duration::ZERO;
        }
        sent
    }

    fn close(self: Box<Self>, linger: Duration) {
        let millis = i32::try_from(linger.as_millis()).unwrap_or(i32::MAX);
        // If this fails, the socket keeps its linger time of zero.
        let _ = self.socket.set_linger(millis);
    }
}

fn is_writable(socket: &zmq::Socket) -> io::Result<bool> {
    Ok(socket.get_events()?.contains(zmq::POLLOUT))
}
