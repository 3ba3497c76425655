//! Finds out which server listens at an address.
//!
//! A host name can have an address that leads to the wrong machine. For example, each machine with
//! Docker has 172.17.0.1, so that address leads to a server on the local one. libzmq connects there
//! without complaint, and the frames then go astray until the connection counts as silent.
//!
//! Each server therefore has its pid as the identity of its listening socket. libzmq sends that in
//! its [handshake](https://rfc.zeromq.org/spec/23/), but does not show it to the other side.

use std::io::{self, Read, Write};
use std::time::Duration;

use socket2::Socket;

use crate::id::Pid;

const GREETING_LEN: usize = 64;

/// The greeting of ZMTP 3.0 without security. Zeros fill up the rest.
const GREETING: &[u8] = b"\xff\0\0\0\0\0\0\0\0\x7f\x03\0NULL";

/// Returns the identity of a server's listening socket.
pub(super) fn of(pid: Pid) -> Vec<u8> {
    format!("server {pid}").into_bytes()
}

/// Begins a handshake, and returns whether the listener is this server. Blocks until it answers.
pub(super) fn is_listener(pid: Pid, mut socket: &Socket, timeout: Duration) -> io::Result<bool> {
    let mut greeting = GREETING.to_vec();
    greeting.resize(GREETING_LEN, 0);
    socket.set_read_timeout(Some(timeout))?;
    socket.write_all(&greeting)?;

    // The listener's greeting is followed by its command READY: flags, a length, and a body whose
    // last property is the identity.
    let mut head = [0; GREETING_LEN + 2];
    socket.read_exact(&mut head)?;
    let [.., length] = head;
    let mut ready = vec![0; length.into()];
    socket.read_exact(&mut ready)?;
    Ok(ready.ends_with(&of(pid)))
}
