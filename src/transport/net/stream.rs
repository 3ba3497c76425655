//! Reads and writes a connected socket, which is a TCP or a Unix socket.

use std::io;

use rustix::net::{SendFlags, send};
use socket2::Socket;

/// The flags for `send`. Writing to a closed connection must not raise SIGPIPE. On macOS no flag is
/// needed, because `socket2` sets the option `SO_NOSIGPIPE` on each socket.
#[cfg(not(target_vendor = "apple"))]
const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;
#[cfg(target_vendor = "apple")]
const SEND_FLAGS: SendFlags = SendFlags::empty();

/// Reads at least one byte. Fails with `UnexpectedEof` if the other side closed the connection.
#[cfg(feature = "tls")]
pub(crate) fn read(mut socket: impl io::Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match socket.read(buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Writes all of `bytes`, or fails with `WouldBlock` if the socket's send buffer fills up first. In
/// both cases, `bytes` is advanced so that it contains only the unwritten rest.
///
/// Use this instead of the `Write` of `socket2`, which can raise SIGPIPE.
pub(crate) fn write(socket: &Socket, bytes: &mut &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = rustix::io::retry_on_intr(|| send(socket, bytes, SEND_FLAGS))?;
        *bytes = &bytes[written..];
    }
    Ok(())
}
