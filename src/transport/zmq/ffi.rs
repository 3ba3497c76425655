//! Shares memory between Rust and libzmq, and sets the options that the crate `zmq` lacks.

use std::ffi::{c_int, c_void};
use std::io;
use std::panic::{self, AssertUnwindSafe};

use bytes::Bytes;

use crate::transport::net::{QueuedBytes, QueuedBytesGuard};

/// The size of libzmq's read buffer, in bytes. A small received message points into this buffer,
/// and keeps the whole buffer allocated.
const READ_BUFFER_BYTES: usize = 8 * 1024;

/// Converts a received message into `Bytes`. A large message is wrapped without a copy. A small
/// message is copied, because it would otherwise keep libzmq's whole read buffer allocated until
/// the application consumes the message. Flow control does not count the read buffer, so it would
/// not limit that memory.
pub(super) fn into_bytes(message: zmq::Message) -> Bytes {
    struct MessageBytes(zmq::Message);

    impl AsRef<[u8]> for MessageBytes {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    if message.len() < READ_BUFFER_BYTES {
        return Bytes::copy_from_slice(&message);
    }
    Bytes::from_owner(MessageBytes(message))
}

/// Keeps a frame's body alive for as long as libzmq uses its bytes. Until then, the body also
/// counts against the connection's memory limit (`QueuedBytes`).
struct LentBody {
    /// Must be declared before `_guard`, because fields are dropped in order. The body is then
    /// released before it stops counting against the connection's memory limit.
    _body: Bytes,
    _guard: QueuedBytesGuard,
}

/// Sends `body` as the last part of a message, without copying it. The body's bytes are counted in
/// `queued_bytes` until libzmq releases the body.
#[allow(unsafe_code, reason = "only libzmq's C interface accepts shared memory")]
#[expect(clippy::disallowed_methods, reason = "`ZmqSocket` repeats this function")]
pub(super) fn send(
    socket: &mut zmq::Socket,
    body: Bytes,
    queued_bytes: &QueuedBytes,
) -> zmq::Result<()> {
    let data = body.as_ptr();
    let len = body.len();
    let hint = Box::into_raw(Box::new(LentBody { _guard: queued_bytes.count(len), _body: body }));
    let mut message = zmq_sys::zmq_msg_t::default();
    // SAFETY: `data` points to `len` bytes. They neither move nor change while the `Bytes` in
    // `hint` is alive, wherever `hint` is stored. libzmq never writes to them, because the message
    // is only used for sending.
    //
    // Once `zmq_msg_init_data` succeeds, the message owns `hint`. libzmq calls `release` exactly
    // once, when it drops its last reference to the message. The call happens on this thread or on
    // a thread of libzmq, at the latest when libzmq closes the socket or terminates the context. If
    // the process exits first, `release` is never called.
    //
    // It is sound for `release` to run late and on another thread: the box borrows nothing, both
    // its fields are `Send`, and `release` uses neither the socket nor the context.
    //
    // `message` does not move between its initialization and `zmq_msg_send`, which empties it. If
    // the initialization fails, this function still owns `hint`, and frees it. If the send fails,
    // this function still owns the message, and closes it.
    unsafe {
        let data = data.cast_mut().cast::<c_void>();
        let rc = zmq_sys::zmq_msg_init_data(
            &mut message,
            data,
            len,
            Some(release),
            hint.cast::<c_void>(),
        );
        if rc == -1 {
            let error = zmq::Error::from_raw(zmq_sys::zmq_errno());
            drop(Box::from_raw(hint));
            return Err(error);
        }
        if zmq_sys::zmq_msg_send(&mut message, socket.as_mut_ptr(), zmq::DONTWAIT) == -1 {
            let error = zmq::Error::from_raw(zmq_sys::zmq_errno());
            zmq_sys::zmq_msg_close(&mut message);
            return Err(error);
        }
    }
    Ok(())
}

#[allow(unsafe_code, reason = "the counterpart of `send`")]
unsafe extern "C" fn release(_data: *mut c_void, hint: *mut c_void) {
    // SAFETY: `hint` is the box that `send` made, and libzmq calls this function once.
    let lent = unsafe { Box::from_raw(hint.cast::<LentBody>()) };
    // The body may wrap a buffer type of the application, whose `Drop` could panic. Catch the
    // panic, because it must not unwind into C.
    let _ = panic::catch_unwind(AssertUnwindSafe(|| drop(lent)));
}

/// Sets an option of `socket` to the bytes of `value`.
#[allow(unsafe_code, reason = "the crate `zmq` lacks `ZMQ_USE_FD` and `ZMQ_TCP_ACCEPT_FILTER`")]
pub(super) fn set_option(socket: &mut zmq::Socket, option: u32, value: &[u8]) -> io::Result<()> {
    let bytes = value.as_ptr().cast::<c_void>();
    // SAFETY: The socket is open, and `bytes` points to `value.len()` bytes, which libzmq copies.
    let rc = unsafe {
        zmq_sys::zmq_setsockopt(socket.as_mut_ptr(), option as c_int, bytes, value.len())
    };
    if rc == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
