//! Sends frames to one peer over a real network.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError};

use super::attempt::{AttemptFailure, AttemptResult, ConnectAttempt, TargetAddresses};
use super::connection::{CandidateAddress, Connection};
use super::launcher::AttemptLauncher;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::time::Time;
use crate::transport::{ConnectTimeouts, ConnectionEvent, FrameSender};

/// How long Linux may need to detect that the network drops large packets, and to switch to smaller
/// ones (TCP MTU probing). This takes seconds because probing begins only after repeated
/// retransmission timeouts, each twice as long as the previous one.
const MTU_PROBING_TIME: Duration = Duration::from_secs(10);

/// Holds the connection to one peer. Each connection attempt runs on a background
/// [thread](AttemptLauncher).
pub(crate) struct NetFrameSender {
    attempt: ConnectAttempt,
    /// Receives the result of the running attempt to connect, if there is one.
    result: Option<Receiver<AttemptResult>>,
    /// Receives the result of the running *search*, if there is one. A search is an extra attempt
    /// that tries the other addresses of the peer's host name, after the address of the last
    /// connection has failed.
    ///
    /// The peer probably uses none of those addresses, and each can take seconds to fail. The
    /// regular attempts do not wait for the search, because they must reveal a crash of the peer
    /// without delay.
    search: Option<Receiver<AttemptResult>>,
    /// Receives the result of the *replaced* attempt: one that was still running when `connect`
    /// started a newer attempt. If several were replaced, only the oldest is kept.
    ///
    /// When DNS is slow, the replaced attempt finishes first, so its connection is worth using. But
    /// it may have connected to an outdated address. The newer attempt therefore keeps running. If
    /// that one connects to a different address, the frame sender switches to the newer connection.
    replaced: Option<Receiver<AttemptResult>>,
    /// The time limits of the latest attempt.
    timeouts: ConnectTimeouts,
    connection: Option<Box<dyn Connection>>,
    /// Whether a send on `connection` has failed. The send may have written only a part of its
    /// frame, so the connection must not be used again.
    is_lost: bool,
    launcher: AttemptLauncher,
}

impl NetFrameSender {
    pub(crate) fn new(attempt: ConnectAttempt, launcher: AttemptLauncher) -> Self {
        Self {
            attempt,
            result: None,
            search: None,
            replaced: None,
            timeouts: ConnectTimeouts::SHORTEST,
            connection: None,
            is_lost: false,
            launcher,
        }
    }

    /// Takes the result of an attempt that has ended, and returns the event that it causes.
    fn poll_attempts(&mut self) -> Option<ConnectionEvent> {
        // From the two extra attempts, `search` and `replaced`, take only a success. Their failures
        // would add nothing to what the regular attempts report about the peer.
        if let Some(Ok((connection, candidate))) = take_result(&mut self.search) {
            self.result = None;
            return Some(self.adopt(connection, candidate));
        }
        if let Some(Ok((connection, candidate))) = take_result(&mut self.replaced) {
            return Some(self.adopt(connection, candidate));
        }
        // Now check the newest attempt. If there already is a connection, the replaced attempt has
        // made it. Keep that connection, unless the newest attempt has connected to a different
        // address.
        let is_connected = self.connection.is_some();
        match take_result(&mut self.result)? {
            Ok((_, candidate)) if is_connected && self.attempt.is_last(&candidate) => None,
            Ok((connection, candidate)) => Some(self.adopt(connection, candidate)),
            Err(_) if is_connected => None,
            Err(AttemptFailure { cause, untried }) => {
                self.start_search(untried);
                Some(ConnectionEvent::Failed(cause))
            }
        }
    }

    fn adopt(
        &mut self,
        connection: Box<dyn Connection>,
        candidate: CandidateAddress,
    ) -> ConnectionEvent {
        self.search = None;
        self.replaced = None;
        self.attempt.last = Some(candidate);
        self.connection = Some(connection);
        self.is_lost = false;
        ConnectionEvent::Made
    }

    fn start_search(&mut self, untried: Vec<CandidateAddress>) {
        if self.search.is_none() && !untried.is_empty() {
            let mut attempt = self.attempt.clone();
            attempt.targets = TargetAddresses::Untried(untried);
            self.search = Some(self.launcher.launch(attempt, self.timeouts));
        }
    }
}

/// Returns the result of an attempt once it has ended, and then drops its channel.
fn take_result(channel: &mut Option<Receiver<AttemptResult>>) -> Option<AttemptResult> {
    let result = match channel.as_ref()?.try_recv() {
        Err(TryRecvError::Empty) => return None,
        // The channel was closed without a result, because no thread was available to run the
        // connection attempt. Report a failure, so that the caller retries.
        Err(TryRecvError::Disconnected) => {
            Err(ConnectionFailure::Unreachable { errno: None }.into())
        }
        Ok(result) => result,
    };
    *channel = None;
    Some(result)
}

impl FrameSender for NetFrameSender {
    fn connect(&mut self, timeouts: ConnectTimeouts) {
        self.connection = None;
        self.timeouts = timeouts;
        if self.replaced.is_none() {
            self.replaced = self.result.take();
        }
        self.result = Some(self.launcher.launch(self.attempt.clone(), timeouts));
        self.attempt.targets = TargetAddresses::Last;
    }

    fn poll(&mut self, now: Time) -> Option<ConnectionEvent> {
        if let Some(event) = self.poll_attempts() {
            return Some(event);
        }
        let connection = self.connection.as_mut()?;
        if !self.is_lost && connection.poll(now) {
            return None;
        }
        self.connection = None;
        Some(ConnectionEvent::Lost)
    }

    fn poll_timeout(&self) -> Option<Time> {
        let connection = self.connection.as_ref()?;
        if self.is_lost { Some(Time::START) } else { connection.poll_timeout() }
    }

    fn send(&mut self, frame: Frame) -> io::Result<()> {
        let connection = self.connection.as_mut().filter(|_| !self.is_lost);
        let sent = connection.ok_or(io::ErrorKind::NotConnected)?.send(frame);
        self.is_lost = sent.is_err();
        sent
    }

    fn skip_address(&mut self) {
        self.attempt.targets = TargetAddresses::All;
        self.attempt.skipped += 1;
    }

    /// Stores the keys for future attempts. Asks the caller to reconnect, unless there is a
    /// connection whose keys are still valid.
    fn handle_keys(&mut self, keys: &Arc<Keyring>) -> bool {
        self.attempt.keys = Some(Arc::clone(keys));
        // Abandon the running attempts, because they would still accept the old keys.
        self.result = None;
        self.search = None;
        self.replaced = None;
        let connection = self.connection.as_ref();
        !connection.is_some_and(|connection| connection.matches(keys))
    }

    fn repair_time(&self) -> Duration {
        let probing = fs::read_to_string("/proc/sys/net/ipv4/tcp_mtu_probing");
        if probing.is_ok_and(|probing| probing.trim() != "0") {
            MTU_PROBING_TIME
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

#[cfg(test)]
mod tests;
