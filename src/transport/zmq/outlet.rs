//! Sends frames to one peer over libzmq.

use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TryRecvError};

use super::attempt::{Attempt, Outcome};
use super::connection::Connection;
use crate::key::Keyring;
use crate::link::frame::Frame;
use crate::stats::ConnectionFailure;
use crate::transport::{ConnectionEvent, Outlet};

/// How often to check whether a connection is lost, since libzmq reports it only when it is asked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long Linux takes to find out that large packets get lost, and to send smaller ones. It starts
/// after its timeout for retransmissions, which doubles each time.
const MTU_PROBING: Duration = Duration::from_secs(10);

/// Keeps the connection to one peer, and makes each new one on a [thread](Attempt) of its own.
pub(super) struct ZmqOutlet {
    attempt: Attempt,
    /// Receives the result of the attempt in progress.
    result: Option<Receiver<Outcome>>,
    connection: Option<Box<dyn Connection>>,
    /// When to check the connection.
    check_at: Duration,
    /// Wakes the output thread when an attempt has ended.
    notify: Sender<()>,
}

impl ZmqOutlet {
    pub(super) fn new(attempt: Attempt, notify: Sender<()>) -> Self {
        Self { attempt, result: None, connection: None, check_at: Duration::ZERO, notify }
    }
}

impl Outlet for ZmqOutlet {
    fn connect(&mut self) {
        self.connection = None;
        self.result = Some(self.attempt.clone().start(self.notify.clone()));
    }

    fn poll(&mut self, now: Duration) -> Option<ConnectionEvent> {
        if let Some(result) = &self.result {
            let result = match result.try_recv() {
                Err(TryRecvError::Empty) => return None,
                // The system has no room for another thread.
                Err(TryRecvError::Disconnected) => Err(ConnectionFailure::Unreachable),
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
        if now < self.check_at {
            return None;
        }
        // All outlets of a server check at the same time, so the thread wakes once for all of them.
        let late = Duration::from_secs_f64(now.as_secs_f64() % CHECK_INTERVAL.as_secs_f64());
        self.check_at = now - late + CHECK_INTERVAL;
        if self.connection.as_deref().is_some_and(Connection::is_open) {
            return None;
        }
        self.connection = None;
        Some(ConnectionEvent::Lost)
    }

    fn poll_timeout(&self) -> Option<Duration> {
        self.connection.as_ref().map(|_| self.check_at)
    }

    fn send(&mut self, frame: Frame) -> io::Result<()> {
        let connection = self.connection.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        let sent = connection.send(frame);
        if sent.is_err() {
            self.check_at = Duration::ZERO;
        }
        sent
    }

    fn skip_address(&mut self) {
        self.attempt.last = None;
        self.attempt.skipped += 1;
    }

    /// Keeps the connection if its keys are still valid.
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

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Instant;

    use crossbeam_channel::bounded;

    use super::super::{ZmqInlet, ZmqWaker};
    use super::*;
    use crate::id::Pid;

    /// The longest wait for an event.
    const BOUND: Duration = Duration::from_secs(60);

    /// Connects to this url. The receiver gets a signal when the attempt has ended.
    fn connect(url: &str) -> (ZmqOutlet, Receiver<()>) {
        let attempt = Attempt::new(Pid::new(2), Arc::default(), url, None, 1_000);
        let (notify, notified) = bounded(1);
        let mut outlet = ZmqOutlet::new(attempt, notify);
        outlet.connect();
        (outlet, notified)
    }

    /// Returns the result of an attempt to connect to this url.
    fn result(url: &str) -> Option<ConnectionEvent> {
        let (mut outlet, notified) = connect(url);
        notified.recv_timeout(BOUND).unwrap();
        outlet.poll(Duration::ZERO)
    }

    #[test]
    fn a_lost_connection_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let url = format!("ipc://{}/peer", folder.path().display());
        let inlet = ZmqInlet::bind(Arc::default(), &url, &ZmqWaker::new().unwrap(), 1_000).unwrap();
        let (mut outlet, notified) = connect(&url);
        notified.recv_timeout(BOUND).unwrap();
        assert_eq!(outlet.poll(Duration::ZERO), Some(ConnectionEvent::Made));
        assert_eq!(outlet.poll(Duration::ZERO), None);
        drop(inlet);
        let started = Instant::now();
        while outlet.poll(started.elapsed()) != Some(ConnectionEvent::Lost) {
            assert!(started.elapsed() < BOUND, "the connection is lost");
        }
    }

    #[test]
    fn failed_attempts_have_a_cause() {
        let failed = |cause| Some(ConnectionEvent::Failed(cause));
        // A label has at most 63 letters, so this lookup fails without a query.
        let name = format!("tcp://{}.invalid:80", "a".repeat(64));
        assert_eq!(result(&name), failed(ConnectionFailure::Name));
        // The port of a closed listener would not do: another test may start a program that has a copy.
        assert_eq!(result("tcp://127.0.0.1:1"), failed(ConnectionFailure::Refused));
        assert_eq!(result("ipc:///nowhere/1"), failed(ConnectionFailure::Refused));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("tcp://{}", listener.local_addr().unwrap());
        // The first connection only checks that a process listens.
        let closes = std::thread::spawn(move || {
            for _ in 0..2 {
                drop(listener.accept());
            }
        });
        assert_eq!(result(&url), failed(ConnectionFailure::Handshake));
        closes.join().unwrap();
    }
}
