//! The monitor of a listening socket. libzmq reports the events of the socket through it.

use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use zmq::SocketEvent;

use super::socket::{next_part, poll};

/// The address of the monitor. A context contains one listening socket at most.
const ENDPOINT: &str = "inproc://monitor";

/// The events that libzmq reports.
const EVENTS: i32 = SocketEvent::HANDSHAKE_FAILED_PROTOCOL as i32
    | SocketEvent::LISTENING as i32
    | SocketEvent::CLOSED as i32;

/// The longest wait for the event of a successful `bind`, which libzmq sends before that call returns.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Follows the events of one socket.
pub(super) struct SocketMonitor {
    events: zmq::Socket,
    /// Whether there may be an event. Otherwise reading costs no system call. The file descriptor of `events` is
    /// edge-triggered: it shows new events only after a read finds none.
    is_ready: bool,
}

impl SocketMonitor {
    /// Starts the monitor of a socket, which must not be bound yet.
    pub(super) fn start(context: &zmq::Context, socket: &zmq::Socket) -> io::Result<Self> {
        socket.monitor(ENDPOINT, EVENTS)?;
        let events = context.socket(zmq::PAIR)?;
        events.set_linger(0)?;
        events.set_rcvhwm(0)?;
        events.connect(ENDPOINT)?;
        Ok(Self { events, is_ready: true })
    }

    /// Stops the monitor. Call this before the socket is closed. Otherwise libzmq's I/O thread blocks
    /// forever when it reports an event that is no longer read.
    pub(super) fn stop(socket: &zmq::Socket) {
        // A monitor without events replaces it. If that fails, the socket is left without a monitor.
        let _ = socket.monitor(&format!("{ENDPOINT}-none"), 0);
    }

    /// Reads events up to the next failed handshake of libzmq. Returns whether there was one.
    pub(super) fn poll_failed_handshake(&mut self) -> bool {
        self.skip_to(SocketEvent::HANDSHAKE_FAILED_PROTOCOL).is_some()
    }

    /// Returns the number of the descriptor on which the socket just began to listen.
    pub(super) fn await_listening(&mut self) -> io::Result<RawFd> {
        self.await_event(SocketEvent::LISTENING, LISTEN_TIMEOUT)
    }

    /// Waits until the socket no longer listens, but at most for `timeout`.
    pub(super) fn await_closed(&mut self, timeout: Duration) -> io::Result<()> {
        self.await_event(SocketEvent::CLOSED, timeout)?;
        Ok(())
    }

    pub(super) fn poll_item(&self) -> io::Result<zmq::PollItem<'static>> {
        Ok(zmq::PollItem::from_fd(self.events.get_fd()?, zmq::POLLIN))
    }

    pub(super) fn rearm(&mut self) {
        self.is_ready = true;
    }

    /// Blocks until an event of this kind arrives, and returns its value.
    fn await_event(&mut self, wanted: SocketEvent, timeout: Duration) -> io::Result<i32> {
        let deadline = Instant::now() + timeout;
        loop {
            self.rearm();
            let left = deadline.saturating_duration_since(Instant::now());
            if let Some(value) = self.skip_to(wanted) {
                return Ok(value);
            }
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            poll(&mut [self.poll_item()?], Some(left))?;
        }
    }

    /// Reads events up to the next one of this kind, and returns its value.
    fn skip_to(&mut self, wanted: SocketEvent) -> Option<i32> {
        loop {
            let (event, value) = self.next_event()?;
            if event == wanted {
                return Some(value);
            }
        }
    }

    /// Decodes the next event: two bytes for its kind, and four for its value.
    fn next_event(&mut self) -> Option<(SocketEvent, i32)> {
        if !self.is_ready {
            return None;
        }
        let Ok(message) = self.events.recv_msg(zmq::DONTWAIT) else {
            self.is_ready = false;
            return None;
        };
        let _endpoint = next_part(&self.events).ok()?;
        let (kind, value) = message.split_first_chunk()?;
        let event = SocketEvent::from_raw(u16::from_ne_bytes(*kind));
        Some((event, i32::from_ne_bytes(*value.first_chunk()?)))
    }
}
