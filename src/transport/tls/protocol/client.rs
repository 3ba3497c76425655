//! The sending end of a TLS connection.

use std::io::{self, IoSlice, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConnection, Error};

use super::{CONFIRMATION, ZMTP_SIGNATURE, config, decrypt, framing, proven_key, take_output};
use crate::endpoint::Endpoint;
use crate::id::Pid;
use crate::key::{Keyring, PublicKey};
use crate::link::frame::Frame;
use crate::link::wire;
use crate::stats::{ConnectionFailure, KeyMismatch};

/// Authenticates one peer, and encrypts the frames for it.
pub(crate) struct TlsClient {
    tls: ClientConnection,
    own_key: PublicKey,
    peer: Pid,
    is_confirmed: bool,
    /// The first byte that the other side has sent. If the handshake fails, this byte shows whether
    /// the other side speaks libzmq's protocol instead of TLS.
    first_byte: Option<u8>,
}

impl TlsClient {
    /// Starts a handshake with the peer at `url`. The caller gets the first bytes to send from
    /// [`take_output`](Self::take_output).
    pub(crate) fn new(keys: &Arc<Keyring>, peer: Pid, url: &Endpoint) -> io::Result<Self> {
        let config = config::client(keys, peer).map_err(io::Error::other)?;
        let name = server_name(url);
        let mut tls = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        // Remove the limit on rustls's send buffer, so that a frame of any size fits. Memory stays
        // bounded, because `encrypt` empties the buffer after each frame.
        tls.set_buffer_limit(None);
        let own_key = keys.secret.public_key();
        Ok(Self { tls, own_key, peer, is_confirmed: false, first_byte: None })
    }

    /// Continues the handshake with bytes received from the peer. After an error, `take_output` may
    /// return a TLS alert to send to the peer.
    pub(crate) fn handle_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.first_byte = self.first_byte.or(bytes.first().copied());
        decrypt(&mut self.tls, bytes, |plaintext| {
            self.is_confirmed = plaintext == [CONFIRMATION];
            if self.is_confirmed { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        })
    }

    /// Returns the handshake bytes that must be sent to the peer. The result may be empty.
    pub(crate) fn take_output(&mut self) -> io::Result<Vec<u8>> {
        take_output(&mut self.tls)
    }

    /// Returns whether each side accepted the other's key.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Returns the cause of an error from [`handle_bytes`](Self::handle_bytes), if the error shows
    /// a problem with the keys: the peer runs without TLS, one side has rejected the other's key,
    /// or a different server has answered. Returns `None` for any other error.
    pub(crate) fn mismatch(&self, error: &io::Error) -> Option<ConnectionFailure> {
        if self.first_byte == Some(ZMTP_SIGNATURE) {
            return Some(ConnectionFailure::Keys(KeyMismatch::PeerHasNone));
        }
        match error.get_ref()?.downcast_ref()? {
            // This alert says that the peer has rejected this server's key. Believe it only if the
            // peer has already proved its identity, because before that anyone could send it.
            Error::AlertReceived(AlertDescription::AccessDenied) => {
                proven_key(&self.tls).map(|_| ConnectionFailure::Keys(KeyMismatch::OwnKeyRejected))
            }
            error if *error == config::UNLISTED_KEY => {
                Some(ConnectionFailure::Keys(KeyMismatch::PeerKeyUnlisted))
            }
            error if *error == config::OTHER_SERVER => Some(ConnectionFailure::OtherServer),
            _ => None,
        }
    }

    /// Returns whether `keys` still contains the TLS keys with which both ends authenticated this
    /// connection.
    pub(crate) fn matches(&self, keys: &Keyring) -> bool {
        let peer = proven_key(&self.tls).and_then(|key| keys.owner(key));
        peer == Some(self.peer) && keys.secret.public_key() == self.own_key
    }

    /// Encrypts a frame. The caller must send all of the result, or close the connection.
    pub(crate) fn encrypt(&mut self, frame: Frame) -> io::Result<Vec<u8>> {
        let header = wire::encode_header(&frame.header, &frame.payload);
        let body = frame.payload.body;
        let prefix = framing::prefix(&body)?;
        // Pass all three parts in one vectored write, so that rustls does not create a separate TLS
        // record for each part.
        let mut parts = &mut [&prefix[..], &header, &body].map(IoSlice::new)[..];
        while !parts.is_empty() {
            match self.tls.writer().write_vectored(parts)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => IoSlice::advance_slices(&mut parts, written),
            }
        }
        self.take_output()
    }
}

/// Returns the name for the SNI extension, which a proxy can use to route the connection. It plays
/// no part in authentication: only the key identifies the peer.
fn server_name(url: &Endpoint) -> ServerName<'static> {
    match url.name().map(ServerName::try_from) {
        Some(Ok(name)) => name.to_owned(),
        // The url has no usable host name, but rustls requires a server name. Pass a placeholder IP
        // address, for which rustls omits the SNI extension.
        Some(Err(_)) | None => Ipv4Addr::UNSPECIFIED.into(),
    }
}
