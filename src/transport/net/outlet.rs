//! Sends frames to one peer over a real network.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};

use super::attempt::{Attempt, AttemptResult};
use super::connection::Connection;
use super::launcher::Launcher;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::transport::{ConnectionEvent, Outlet, Timeouts};

/// How long Linux may need to detect that the network drops large packets, and to switch to smaller
/// ones (TCP MTU probing). This takes seconds because probing begins only after repeated
/// retransmission timeouts, each twice as long as the previous one.
const MTU_PROBING: Duration = Duration::from_secs(10);

/// Holds the connection to one peer. Each connection attempt runs on a background
/// [thread](Launcher).
pub(crate) struct NetOutlet {
    attempt: Attempt,
    /// Receives the result of the running attempt to connect, if there is one.
    result: Option<Receiver<AttemptResult>>,
    connection: Option<Box<dyn Connection>>,
    launcher: Launcher,
}

impl NetOutlet {
    pub(crate) fn new(attempt: Attempt, launcher: Launcher) -> Self {
        Self { attempt, result: None, connection: None, launcher }
    }
}

impl Outlet for NetOutlet {
    fn connect(&mut self, timeouts: Timeouts) {
        self.connection = None;
        self.result = Some(self.launcher.launch(self.attempt.clone(), timeouts));
    }

    fn poll(&mut self, now: Duration) -> Option<ConnectionEvent> {
        if let Some(result) = &self.result {
            let result = match result.try_recv() {
                Err(TryRecvError::Empty) => return None,
                // The channel was closed without a result, because no thread was available to run
                // the connection attempt. Report a failure, so that the caller retries.
                Err(TryRecvError::Disconnected) => {
                    Err(ConnectionFailure::Unreachable { errno: None })
                }
                Ok(result) => result,
            };
            self.result = None;
            return Some(match result {
                Ok((connection, candidate)) => {
                    self.attempt.last = Some(candidate);
                    self.connection = Some(connection);
                    ConnectionEvent::Made
                }
                Err(cause) => ConnectionEvent::Failed(cause),
            });
        }
        if self.connection.as_mut()?.poll(now) {
            return None;
        }
        self.connection = None;
        Some(ConnectionEvent::Lost)
    }

    fn poll_timeout(&self) -> Option<Duration> {
        self.connection.as_ref()?.poll_timeout()
    }

    fn send(&mut self, frame: Frame) -> io::Result<()> {
        let connection = self.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        connection.send(frame)
    }

    fn skip_address(&mut self) {
        self.attempt.last = None;
        self.attempt.skipped += 1;
    }

    /// Stores the keys for future attempts. Asks the caller to reconnect, unless there is a
    /// connection whose keys are still valid.
    fn handle_keys(&mut self, keys: &Arc<Keyring>) -> bool {
        self.attempt.keys = Some(Arc::clone(keys));
        let connection = self.connection.as_ref();
        !connection.is_some_and(|connection| connection.matches(keys))
    }

    fn repair_time(&self) -> Duration {
        let probing = fs::read_to_string("/proc/sys/net/ipv4/tcp_mtu_probing");
        if probing.is_ok_and(|probing| probing.trim() != "0") {
            MTU_PROBING
        } else {
            Duration::ZERO
        }
    }

    fn close(self: Box<Self>, linger: Duration) {
        if let Some(connection) = self.connection {
            connection.close(linger);
        }
    }
}
