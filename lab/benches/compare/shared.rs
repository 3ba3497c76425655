//! Sends through libzmq without a copy.

use std::ffi::c_void;
use std::ptr;
use std::sync::Arc;

/// Blocks until libzmq queues the message. libzmq neither copies it nor allocates memory for it.
#[allow(unsafe_code, reason = "only libzmq's C interface accepts shared memory")]
pub fn send(socket: &mut zmq::Socket, message: &'static [u8]) -> zmq::Result<()> {
    let mut frame = zmq_sys::zmq_msg_t::default();
    let data = message.as_ptr().cast_mut().cast();
    // SAFETY: The bytes are never freed, and libzmq only reads them. No other thread uses the
    // socket. Without a function that frees the bytes, the frame owns nothing, so it need not be
    // closed.
    unsafe {
        if zmq_sys::zmq_msg_init_data(&mut frame, data, message.len(), None, ptr::null_mut()) < 0
            || zmq_sys::zmq_msg_send(&mut frame, socket.as_mut_ptr(), 0) < 0
        {
            return Err(zmq::Error::from_raw(zmq_sys::zmq_errno()));
        }
    }
    Ok(())
}

/// Works like [`send`] for a buffer that is freed once all sockets have written it. An error leaks
/// the buffer.
#[allow(unsafe_code, reason = "only libzmq's C interface accepts shared memory")]
pub fn send_counted(socket: &mut zmq::Socket, buffer: Arc<Vec<u8>>) -> zmq::Result<()> {
    unsafe extern "C" fn release(_data: *mut c_void, owner: *mut c_void) {
        // SAFETY: The pointer comes from `Arc::into_raw` below, and libzmq calls this only once.
        drop(unsafe { Arc::from_raw(owner.cast::<Vec<u8>>()) });
    }

    let mut frame = zmq_sys::zmq_msg_t::default();
    let data = buffer.as_ptr().cast_mut().cast();
    let length = buffer.len();
    let owner = Arc::into_raw(buffer).cast_mut().cast();
    // SAFETY: `owner` keeps the bytes alive until libzmq calls `release`, and libzmq only reads
    // them. No other thread uses the socket.
    unsafe {
        if zmq_sys::zmq_msg_init_data(&mut frame, data, length, Some(release), owner) < 0
            || zmq_sys::zmq_msg_send(&mut frame, socket.as_mut_ptr(), 0) < 0
        {
            return Err(zmq::Error::from_raw(zmq_sys::zmq_errno()));
        }
    }
    Ok(())
}
