//! Mutual TLS 1.3 between servers, without sockets, clock or threads.
//!
//! 1. A [`TlsClient`] and a [`TlsAcceptor`] complete a handshake with raw public keys (RFC 7250).
//!    Each side accepts only keys that the configuration lists.
//! 2. The acceptor sends [`CONFIRMATION`]. TLS itself does not tell a client that its key was
//!    accepted.
//! 3. The client sends [frames](framing). The acceptor sends nothing more.

mod acceptor;
mod admission;
mod client;
mod config;
pub(crate) mod framing;
mod handshake;
mod peer_addresses;
#[cfg(test)]
mod tests;

pub(crate) use acceptor::{AcceptorAction, TlsAcceptor};
pub(crate) use client::TlsClient;
pub(crate) use peer_addresses::PeerAddresses;

use std::io::{self, BufRead};

use rustls::{CommonState, ConnectionCommon};

use crate::key::PublicKey;

/// The byte that the listening side sends after the handshake, to tell the client that its key was
/// accepted. The listening side sends no other application data.
const CONFIRMATION: u8 = b'+';

/// The first byte of ZMTP, the wire protocol of libzmq. If the other side of a connection sends
/// this byte first, it was probably configured without TLS.
const ZMTP_SIGNATURE: u8 = 0xff;

/// Passes as many of `bytes` to rustls as it accepts in one read, and lets rustls process them.
/// Advances `bytes` past the consumed part.
fn feed<Side>(tls: &mut ConnectionCommon<Side>, bytes: &mut &[u8]) -> io::Result<()> {
    if tls.read_tls(bytes)? == 0 {
        // rustls has taken none of the bytes. It stops taking them once the other side has closed
        // the TLS session with `close_notify`, so report the end of the connection.
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(())
}

/// Decrypts these bytes, and passes all available plaintext to `handle`, piece by piece.
fn decrypt<Side>(
    tls: &mut ConnectionCommon<Side>,
    mut bytes: &[u8],
    mut handle: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    loop {
        let mut reader = tls.reader();
        // An error from `fill_buf` only means that there is no plaintext now, so it just ends this
        // inner loop.
        while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
            let len = plaintext.len();
            handle(plaintext)?;
            reader.consume(len);
        }
        if bytes.is_empty() {
            return Ok(());
        }
        feed(tls, &mut bytes)?;
    }
}

/// Returns the bytes that rustls wants to send.
fn take_output<Side>(tls: &mut ConnectionCommon<Side>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut bytes)?;
    }
    // The caller may queue these bytes, and the queue's memory limit counts only the vector's
    // length. Free the spare capacity, which would go uncounted.
    bytes.shrink_to_fit();
    Ok(bytes)
}

/// Returns the public key of the other side. Returns `None` until the handshake is complete,
/// because only a complete handshake proves that the other side holds the matching secret key.
fn proven_key(tls: &CommonState) -> Option<PublicKey> {
    if tls.is_handshaking() {
        return None;
    }
    let presented = tls.peer_certificates()?;
    PublicKey::from_spki(presented.first()?)
}
