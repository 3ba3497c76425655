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
use crate::transport::{Inlet, Received, Rejected};

/// How many received messages libzmq queues for each connection before it stops reading from it.
const RECEIVE_HWM: i32 = 256;

/// A DEALER socket that receives each frame as one message.
pub(super) struct ZmqInlet {
    listener: Listener,
    /// The first part of the last received message. It is kept because libzmq attaches the
    /// sender's address to it, which `last_address` returns.
    last: Option<zmq::Message>,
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
        Ok(Self { listener, last: None })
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

    fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.listener.wait(timeout)
    }

    fn rearm(&mut self) -> io::Result<()> {
        self.listener.rearm();
        Ok(())
    }
}
