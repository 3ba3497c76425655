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

/// How often to check whether a connection is lost, since libzmq reports it only when it is asked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How many messages may wait for one peer. Without a limit, they would pile up for a peer that
/// reads nothing but keeps asking for frames to be resent. [`Held`] bounds the bodies, so this
/// bounds the headers, of [`HEADER_LEN`](wire::HEADER_LEN) bytes each.
const SEND_HWM: i32 = 1 << 15;

/// The largest message part that is accepted from a peer, in bytes. The commands of a handshake are
/// smaller.
const MAX_RECEIVED: i64 = 4_096;

/// Lets libzmq connect to an address at which a plain socket just connected.
///
/// libzmq aborts the process when it connects and the system reports an error that it does not
/// expect. A firewall on another machine is enough to cause one. Also, libzmq would look up host
/// names on the thread that serves all connections.
pub(super) struct ZmqOpener {
    pub(super) context: Arc<zmq::Context>,
    /// How many bytes of bodies may wait in libzmq. A single body may exceed this limit.
    pub(super) max_held: usize,
}

impl Opener for ZmqOpener {
    fn open(
        &self,
        probe: Socket,
        candidate: &Candidate,
        _keys: Option<&Arc<Keyring>>,
        timeout: Duration,
    ) -> Result<Box<dyn Connection>, OpenError> {
        drop(probe);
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
            return Ok(Self { socket, held, check_at: Duration::ZERO });
        }
        let descriptor = zmq::PollItem::from_fd(socket.get_fd()?, zmq::POLLIN);
        match zmq::poll(&mut [descriptor], whole_millis(timeout))? {
            0 => Err(io::ErrorKind::TimedOut.into()),
            _ if is_writable(&socket)? => Ok(Self { socket, held, check_at: Duration::ZERO }),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// If the peer is slow, the socket may be full although it is connected.
    fn is_open(&self) -> bool {
        !self.held.is_empty() || is_writable(&self.socket).unwrap_or(false)
    }

    /// Shares the body of the frame with libzmq instead of copying it. Drops the frame if [too many
    /// messages](SEND_HWM) or [too many bytes](Held) are waiting.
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
        // All outlets of a server check at the same time, so the thread wakes once for all of them.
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
