//! Waits for threads with a timeout, which `join` cannot do.

use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

/// Waits for a group of threads to end. Each thread holds a token, which is a sender of one shared
/// channel, so the channel disconnects when the last thread drops its token.
#[derive(Debug)]
pub(crate) struct WaitGroup {
    token: Option<Sender<()>>,
    ended: Receiver<()>,
}

impl WaitGroup {
    pub(crate) fn new() -> Self {
        let (token, ended) = bounded(0);
        Self { token: Some(token), ended }
    }

    /// Returns a token for a new thread. The thread must keep the token until it ends.
    pub(crate) fn token(&self) -> impl Send + use<> {
        self.token.clone()
    }

    /// Blocks until all tokens are dropped or the timeout expires, and returns `true` if all were
    /// dropped. Tokens that are created after the first call of this method are never waited for.
    pub(crate) fn wait(&mut self, timeout: Duration) -> bool {
        self.token = None;
        self.ended.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}
