//! Receives the frames of all peers in a cluster without keys.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;

use super::listener::{Listener, peer_address};
use super::readiness::next_part;
use super::waker::ZmqWaker;
use super::{ContextSlot, shared};
use crate::link::wire::{self, DecodeError, HEADER_LEN};
use crate::transport::{Inlet, Received, Rejected};

/// How many messages libzmq reads ahead for each connection.
const READ_AHEAD: i32 = 256;

/// A DEALER socket that receives each frame as one message.
pub(super) struct ZmqInlet {
    listener: Listener,
    /// The header of the last message.
    last: Option<zmq::Message>,
}

impl ZmqInlet {
    pub(super) fn bind(
        slot: ContextSlot,
        endpoint: &str,
        max_body: usize,
    ) -> io::Result<(Self, ZmqWaker)> {
        let (listener, waker) = Listener::bind(slot, zmq::DEALER, endpoint, |socket| {
            socket.set_rcvhwm(READ_AHEAD)?;
            socket.set_maxmsgsize(i64::try_from(max_body.max(HEADER_LEN)).unwrap_or(i64::MAX))
        })?;
        Ok((Self { listener, last: None }, waker))
    }

    /// Receives the body after a header, if there is one. A message with more parts is malformed.
    fn receive_body(&self, mut more: bool) -> io::Result<Result<Bytes, DecodeError>> {
        if !more {
            return Ok(Ok(Bytes::new()));
        }
        let body = next_part(self.listener.socket())?;
        more = body.get_more();
        if !more {
            return Ok(Ok(shared::into_bytes(body)));
        }
        while more {
            more = next_part(self.listener.socket())?.get_more();
        }
        Ok(Err(DecodeError::Parts))
    }
}

impl Inlet for ZmqInlet {
    fn receive(&mut self) -> io::Result<Option<Received>> {
        let header = match self.listener.socket().recv_msg(zmq::DONTWAIT) {
            Ok(header) => header,
            Err(zmq::Error::EAGAIN | zmq::Error::EINTR) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let body = self.receive_body(header.get_more())?;
        let frame = body.and_then(|body| wire::decode(&header, body));
        self.last = Some(header);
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

    fn rearm(&mut self) {
        self.listener.rearm();
    }
}
