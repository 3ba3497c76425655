//! Wakes the input thread while it waits for sockets.

use std::sync::Arc;

use crate::trace::log;
use crate::transport::InputWaker;

/// The frame receiver must keep a clone of the `Arc`, because dropping the last clone closes the
/// `mio::Waker`, which discards a pending wake-up.
impl InputWaker for Arc<mio::Waker> {
    fn wake(&self) {
        if let Err(error) = mio::Waker::wake(self) {
            log!(error, "server", "cannot wake the input thread", cause = %error);
        }
    }
}
