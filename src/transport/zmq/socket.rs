//! Options and calls that all sockets share.

use std::io;
use std::time::Duration;

use crate::link::wire::HEADER_LEN;
use crate::transport::ACCEPT_TIMEOUT;

/// A frame of up to this many bytes is sent as a single-part libzmq message. For such a small
/// frame, copying the header and the body into one part is cheaper than sending the body as a
/// second part.
pub(super) const MAX_FIRST_PART: usize = HEADER_LEN + 256;

/// Sets the options that the listening socket and the outgoing sockets have in common.
pub(super) fn set_common(socket: &zmq::Socket) -> io::Result<()> {
    socket.set_linger(0)?;
    socket.set_handshake_ivl(i32::try_from(ACCEPT_TIMEOUT.as_millis()).unwrap_or(i32::MAX))?;
    Ok(())
}

/// Blocks until an item is ready, the timeout is over, or a signal arrives.
pub(super) fn poll(items: &mut [zmq::PollItem<'_>], timeout: Option<Duration>) -> io::Result<()> {
    match zmq::poll(items, timeout.map_or(-1, whole_millis)) {
        Ok(_) | Err(zmq::Error::EINTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Receives the next part of a multipart message. This never blocks, because libzmq delivers the
/// first part only once all parts have arrived.
pub(super) fn next_part(socket: &zmq::Socket) -> zmq::Result<zmq::Message> {
    uninterrupted(|| socket.recv_msg(0))
}

/// Runs `call`, and retries it whenever it is interrupted by a signal.
fn uninterrupted<T>(call: impl Fn() -> zmq::Result<T>) -> zmq::Result<T> {
    loop {
        match call() {
            Err(zmq::Error::EINTR) => {}
            result => return result,
        }
    }
}

/// Returns `timeout` in milliseconds, rounded up, so that no wait ends early.
pub(super) fn whole_millis(timeout: Duration) -> i64 {
    i64::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX)
}
