//! Wakes the input thread while it waits for sockets.

use std::sync::Arc;

use crate::trace::log;
use crate::transport::InputWaker;

/// Wakes the input thread through mio. The frame receiver must keep a clone of the `Arc`. Otherwise
/// the output thread could drop the last clone, which closes the `mio::Waker` and discards a
/// pending wake-up.
impl InputWaker for Arc<mio::Waker> {
    fn wake(&self) {
        if let Err(error) = mio::Waker::wake(self) {
            log!(error, "server", "cannot wake the input thread", cause = %error);
        }
    }
}
