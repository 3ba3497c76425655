//! Shares memory between Rust and libzmq.

use std::ffi::c_void;
use std::io;
use std::panic::{self, AssertUnwindSafe};

use bytes::Bytes;

use crate::transport::net::{Counted, Held};

/// How many bytes libzmq reads at once. A message that arrives as part of them keeps them all in
/// memory.
const READ: usize = 8 * 1024;

/// Converts a received message into `Bytes`. Only small messages are copied. Otherwise a small
/// message that waits for the application would keep its whole read buffer, which the window does
/// not count.
pub(super) fn into_bytes(message: zmq::Message) -> Bytes {
    struct Owner(zmq::Message);

    impl AsRef<[u8]> for Owner {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    if message.len() < READ {
        return Bytes::copy_from_slice(&message);
    }
    Bytes::from_owner(Owner(message))
}

/// A body that libzmq holds.
struct Lent {
    /// Dropped before `_counted`, so that it counts until it is freed.
    _body: Bytes,
    _counted: Counted,
}

/// Sends `body` as the last part of a message, without a copy. `held` counts it until libzmq
/// releases it.
#[allow(unsafe_code, reason = "only libzmq's C interface accepts shared memory")]
pub(super) fn send(socket: &mut zmq::Socket, body: Bytes, held: &Held) -> io::Result<()> {
    let data = body.as_ptr();
    let len = body.len();
    let hint = Box::into_raw(Box::new(Lent { _counted: held.count(len), _body: body }));
    let mut message = zmq_sys::zmq_msg_t::default();
    // SAFETY: `data` points to `len` bytes. They neither move nor change while the `Bytes` in
    // `hint` is alive, wherever `hint` is stored. libzmq only reads them, since the message is
    // sent.
    //
    // Once the init succeeds, the message owns `hint`. libzmq calls `release` exactly once, when it drops its last
    // reference to the message. It does so on this thread or on one of its own, at the latest when it closes the socket
    // or ends the context. If the process ends first, it never does.
    //
    // A late call is sound: the box borrows nothing, both its parts are `Send`, and `release` uses
    // neither the socket nor the context.
    //
    // `message` does not move between the init and the send, which empties it. If the init fails,
    // nothing else owns `hint`, and it is freed here. If the send fails, nothing else owns the
    // message, and it is closed here.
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
            let error = io::Error::last_os_error();
            drop(Box::from_raw(hint));
            return Err(error);
        }
        if zmq_sys::zmq_msg_send(&mut message, socket.as_mut_ptr(), zmq::DONTWAIT) == -1 {
            let error = io::Error::last_os_error();
            zmq_sys::zmq_msg_close(&mut message);
            return Err(error);
        }
    }
    Ok(())
}

#[allow(unsafe_code, reason = "the counterpart of `send`")]
unsafe extern "C" fn release(_data: *mut c_void, hint: *mut c_void) {
    // SAFETY: `hint` is the box that `send` made, and libzmq calls this function once.
    let lent = unsafe { Box::from_raw(hint.cast::<Lent>()) };
    // The application may own these bytes, and dropping them may panic. A panic must not unwind
    // into C.
    let _ = panic::catch_unwind(AssertUnwindSafe(|| drop(lent)));
}
