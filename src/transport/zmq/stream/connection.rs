//! Sends frames to one peer in a cluster with keys.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::messages::{RoutingId, receive, send, send_id};
use crate::id::Pid;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::transport::tls::Client;
use crate::transport::zmq::connection::{Connection, HANDSHAKE_TIMEOUT, set_linger};
use crate::transport::zmq::held::Held;
use crate::transport::zmq::shared;
use crate::transport::zmq::socket::{poll, set_common, uninterrupted};

/// How many messages libzmq reads ahead. A peer sends nothing but its handshake.
const RECEIVE_HWM: i32 = 16;

/// When libzmq would connect again, in milliseconds. The socket is dropped long before. If reconnecting
/// is switched off instead, libzmq discards the notice of a lost connection.
const RECONNECT_MS: i32 = 24 * 3_600 * 1_000;

/// How long libzmq may take to send the alert of a failed handshake.
const ALERT_LINGER: Duration = Duration::from_millis(100);

/// A STREAM socket with one TLS connection.
pub(crate) struct TlsConnection {
    socket: zmq::Socket,
    id: RoutingId,
    client: Client,
    held: Held,
    /// Whether encrypted bytes were lost. The peer could not decrypt later ones.
    is_broken: bool,
}

impl TlsConnection {
    /// Connects, and blocks until each side has accepted the key of the other one.
    pub(in crate::transport::zmq) fn open(
        context: &zmq::Context,
        url: &str,
        held: Held,
        keys: &Arc<Keyring>,
        peer: Pid,
    ) -> io::Result<Self> {
        let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
        let socket = context.socket(zmq::STREAM)?;
        set_common(&socket, url)?;
        // `held` bounds the queue instead, before a frame is encrypted.
        socket.set_sndhwm(0)?;
        socket.set_rcvhwm(RECEIVE_HWM)?;
        socket.set_reconnect_ivl(RECONNECT_MS)?;
        socket.connect(url)?;
        let client = Client::new(keys, peer)?;
        let (id, _connected) = receive_until(&socket, deadline)?;
        let mut connection = Self { socket, id, client, held, is_broken: false };
        connection.handshake(deadline)?;
        Ok(connection)
    }

    fn handshake(&mut self, deadline: Instant) -> io::Result<()> {
        while !self.client.is_confirmed() {
            self.send_handshake()?;
            let (_, bytes) = receive_until(&self.socket, deadline)?;
            if bytes.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Err(error) = self.client.handle_bytes(&bytes) {
                // The alert tells the peer why the handshake has failed.
                self.send_handshake()?;
                set_linger(&self.socket, ALERT_LINGER);
                return Err(error);
            }
        }
        Ok(())
    }

    fn send_handshake(&mut self) -> io::Result<()> {
        let bytes = self.client.take_output()?;
        if !bytes.is_empty() {
            send(&self.socket, self.id, &bytes)?;
        }
        Ok(())
    }

    fn send_encrypted(&mut self, frame: Frame) -> io::Result<()> {
        let bytes = self.client.encrypt(frame)?;
        send_id(&self.socket, self.id)?;
        shared::send(&mut self.socket, bytes.into(), &self.held)
    }
}

impl Connection for TlsConnection {
    /// After the handshake, any message is an alert or the notice of the lost connection.
    fn is_open(&self) -> bool {
        let events = uninterrupted(|| self.socket.get_events());
        !self.is_broken && events.is_ok_and(|events| !events.contains(zmq::POLLIN))
    }

    fn matches(&self, keys: &Keyring) -> bool {
        self.client.matches(keys)
    }

    /// libzmq accepts messages for a lost connection too, so this checks the connection first.
    fn send(&mut self, frame: Frame) -> io::Result<()> {
        if !self.is_open() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if !self.held.admits(frame.payload.len()) {
            return Ok(());
        }
        let sent = self.send_encrypted(frame);
        if sent.is_err() {
            self.is_broken = true;
        }
        sent
    }

    fn close(self: Box<Self>, linger: Duration) {
        if self.is_open() {
            set_linger(&self.socket, linger);
        }
    }
}

/// Blocks until the next message arrives, or the deadline has passed.
fn receive_until(socket: &zmq::Socket, deadline: Instant) -> io::Result<(RoutingId, zmq::Message)> {
    while let Some(left) = deadline.checked_duration_since(Instant::now()) {
        if let Some(message) = receive(socket)? {
            return Ok(message);
        }
        poll(&mut [socket.as_poll_item(zmq::POLLIN)], Some(left))?;
    }
    Err(io::ErrorKind::TimedOut.into())
}
