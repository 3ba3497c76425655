//! Receives the frames of all peers in a cluster without TLS.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::checksum;
use super::identity;
use super::listener::{Listener, peer_address};
use super::shared;
use super::socket::MAX_FIRST_PART;
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::link::frame::Frame;
use crate::link::wire::{DecodeError, HEADER_LEN};
use crate::time::Time;
use crate::trace::log;
use crate::transport::{Inlet, Received, Rejected};

/// How many received messages libzmq queues for each connection before it stops reading from it.
const RECEIVE_HWM: i32 = 256;

/// A peer that reconnects has its old connection, its new one, and a test socket.
const CONNECTIONS_PER_PEER: usize = 3;

/// How many further connections are tolerated, such as those of servers that are not listed yet.
/// This is generous, because clients that reconnect would cause one sweep after another, and on a
/// very long line a sweep can make a peer seem down.
pub(super) const SPARE_CONNECTIONS: usize = 256;

/// The minimum time between two sweeps, so that a crowd of clients cannot keep the peers out.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// A DEALER socket that receives each frame as one message.
pub(super) struct ZmqInlet {
    listener: Listener,
    /// The first part of the last received message. It is kept because libzmq attaches the
    /// sender's address to it, which `last_address` returns.
    last: Option<zmq::Message>,
    next_sweep: Time,
}

impl ZmqInlet {
    pub(super) fn bind(
        context: Arc<zmq::Context>,
        own: Pid,
        endpoint: &Endpoint,
        max_body: usize,
    ) -> io::Result<Self> {
        let listener = Listener::bind(context, endpoint, |socket| {
            socket.set_identity(&identity::of(own))?;
            socket.set_rcvhwm(RECEIVE_HWM)?;
            socket.set_maxmsgsize(i64::try_from(max_body.max(MAX_FIRST_PART)).unwrap_or(i64::MAX))
        })?;
        Ok(Self { listener, last: None, next_sweep: Time::START })
    }

    pub(super) fn waker(&self) -> Arc<mio::Waker> {
        self.listener.waker()
    }

    /// Receives the rest of the message that begins with the part `first`, and decodes it. A
    /// message with more than two parts is consumed, and reported as a `DecodeError`.
    fn receive_frame(&self, first: &zmq::Message) -> io::Result<Result<Frame, DecodeError>> {
        let (header, rest) = first.split_at(first.len().min(HEADER_LEN));
        if !first.get_more() {
            let (sum, body) = rest.split_at(rest.len().min(checksum::LEN));
            return Ok(checksum::decode(header, sum, Bytes::copy_from_slice(body)));
        }
        let body = self.listener.socket().receive()?;
        if !body.get_more() {
            return Ok(checksum::decode(header, rest, shared::into_bytes(body)));
        }
        while self.listener.socket().receive()?.get_more() {}
        Ok(Err(DecodeError::Parts))
    }
}

impl Inlet for ZmqInlet {
    fn receive(&mut self) -> io::Result<Option<Received>> {
        let first = match self.listener.socket().receive() {
            Ok(first) => first,
            Err(zmq::Error::EAGAIN) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let frame = self.receive_frame(&first)?;
        self.last = Some(first);
        Ok(Some(Received { frame, authenticated: None }))
    }

    fn last_address(&mut self) -> Option<IpAddr> {
        self.last.as_mut().and_then(peer_address)
    }

    fn poll_rejection(&mut self) -> Option<Rejected> {
        self.listener.poll_rejection()
    }

    /// A proxy can keep a connection open although its other side has gone, and then answers TCP's
    /// keepalive. Such connections would use up all file descriptors. libzmq cannot close a single
    /// one, so a *sweep* closes all of them. The peers reconnect, and resend what was lost.
    fn limit_connections(&mut self, peers: usize, now: Time) -> io::Result<()> {
        let count = self.listener.connections();
        if count > peers * CONNECTIONS_PER_PEER + SPARE_CONNECTIONS && now >= self.next_sweep {
            log!(warn, "connection", "too many connections are open: closing all", count = count);
            self.next_sweep = now + SWEEP_INTERVAL;
            self.listener.close_connections()?;
        }
        self.listener.resume_accepting()
    }

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.listener.wait(timeout)
    }

    fn rearm(&mut self) -> io::Result<()> {
        self.listener.rearm();
        Ok(())
    }
}
