//! Finds out which server listens at an address.
//!
//! A host name can resolve to an address that leads to the wrong machine. For example, every
//! machine with Docker has the address 172.17.0.1, so a connection to that address never leaves the
//! local machine. If another server listens there, libzmq connects to it without complaint, and the
//! frames go to the wrong server until the connection times out for lack of acknowledgements.
//!
//! To detect a wrong address, each server sets its pid as the identity of its listening socket.
//! libzmq sends the identity in its [handshake](https://rfc.zeromq.org/spec/23/), but does not
//! reveal it to the connecting application. So this module reads the handshake with a plain socket.

use std::io::{self, Read};
use std::time::Duration;

use socket2::Socket;

use crate::id::Pid;
use crate::transport::net::{DeadlineReader, stream};

const GREETING_LEN: usize = 64;

/// The first bytes of a handshake in ZMTP 3.0, the wire protocol of libzmq, without security. They
/// are padded with zeros to `GREETING_LEN` bytes.
const GREETING: &[u8] = b"\xff\0\0\0\0\0\0\0\0\x7f\x03\0NULL";

/// Returns the name that the listening socket of server `pid` announces in libzmq's handshake.
pub(super) fn of(pid: Pid) -> Vec<u8> {
    format!("server {pid}").into_bytes()
}

/// Begins libzmq's handshake on `socket`, and returns whether the other end is server `pid`. Blocks
/// until the other end answers, but at most for `timeout`.
pub(super) fn is_expected_server(pid: Pid, socket: &Socket, timeout: Duration) -> io::Result<bool> {
    let mut greeting = GREETING.to_vec();
    greeting.resize(GREETING_LEN, 0);
    stream::write(socket, &mut &greeting[..])?;

    // The other end sends its own greeting, and then the ZMTP command READY: a byte of flags, a
    // length byte, and a body that ends with the socket's identity.
    let mut reader = DeadlineReader::new(socket, timeout);
    let mut head = [0; GREETING_LEN + 2];
    reader.read_exact(&mut head)?;
    let [signature, .., length] = head;
    if signature != GREETING[0] {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "another program listens there"));
    }
    let mut ready = vec![0; length.into()];
    reader.read_exact(&mut ready)?;
    Ok(ready.ends_with(&of(pid)))
}
