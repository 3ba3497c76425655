//! Receives the events that libzmq reports for the listening socket, such as failed handshakes.

use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

use zmq::SocketEvent;

use super::socket::{next_part, poll};

/// The in-process address at which libzmq publishes the events. A fixed name is enough, because the
/// name is local to a libzmq context, and a context has at most one listening socket.
const ENDPOINT: &str = "inproc://monitor";

/// The events that libzmq reports.
const EVENTS: i32 = SocketEvent::HANDSHAKE_FAILED_PROTOCOL as i32
    | SocketEvent::LISTENING as i32
    | SocketEvent::CLOSED as i32;

/// How long to wait for the `LISTENING` event after a successful `bind`. This is only a safeguard,
/// because libzmq sends the event before `bind` returns.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Follows the events of one socket.
pub(super) struct SocketMonitor {
    events: zmq::Socket,
    /// Whether `events` may have something to read. While this is false, `next_event` skips the
    /// read, which saves a system call. The flag stays true until a read finds nothing, because the
    /// file descriptor of `events` is edge-triggered, and signals new events only after such a
    /// read.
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

    /// Stops the monitor. The caller must do this before closing the socket. Otherwise libzmq's I/O
    /// thread could block forever while it tries to report an event to a monitor that no longer
    /// reads.
    pub(super) fn stop(socket: &zmq::Socket) {
        // Replace the monitor by one that subscribes to no events. An error is harmless, because
        // libzmq stops the old monitor before it sets up the new one.
        let _ = socket.monitor(&format!("{ENDPOINT}-none"), 0);
    }

    /// Consumes pending events, up to and including the next failed handshake. Returns whether a
    /// failed handshake was found.
    pub(super) fn poll_failed_handshake(&mut self) -> bool {
        self.skip_to(SocketEvent::HANDSHAKE_FAILED_PROTOCOL).is_some()
    }

    /// Waits for the `LISTENING` event that follows `bind`, and returns the file descriptor on
    /// which libzmq listens.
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

    /// Discards pending events until it finds one of the kind `wanted`, and returns that event's
    /// value. Returns `None` if no such event is pending.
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
