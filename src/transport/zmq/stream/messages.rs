//! Sends and receives the messages of a STREAM socket.

use std::io;

use crate::transport::zmq::socket::{next_part, uninterrupted};

/// The id that libzmq gives to a connection: a zero, and a counter of four bytes.
pub(super) type RoutingId = [u8; 5];

/// Returns the next message, or `None` if none has arrived.
pub(super) fn receive(socket: &zmq::Socket) -> io::Result<Option<(RoutingId, zmq::Message)>> {
    let id = match uninterrupted(|| socket.recv_msg(zmq::DONTWAIT)) {
        Err(zmq::Error::EAGAIN) => return Ok(None),
        id => id?[..].try_into().map_err(io::Error::other)?,
    };
    Ok(Some((id, next_part(socket)?)))
}

/// Sends a copy of these bytes. Fails with `EAGAIN` while libzmq closes the connection, and with
/// `EHOSTUNREACH` afterwards.
pub(super) fn send(socket: &zmq::Socket, id: RoutingId, bytes: &[u8]) -> zmq::Result<()> {
    send_id(socket, id)?;
    uninterrupted(|| socket.send(bytes, zmq::DONTWAIT))
}

/// Sends the first part of a message.
pub(super) fn send_id(socket: &zmq::Socket, id: RoutingId) -> zmq::Result<()> {
    uninterrupted(|| socket.send(&id[..], zmq::DONTWAIT | zmq::SNDMORE))
}
