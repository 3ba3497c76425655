//! One connection of the endpoint, which carries one request and its response.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use rustix::event::{PollFd, PollFlags};

use super::response::{Method, Response};

/// How long a connection may last. By default, Prometheus waits as long for a scrape.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit of a request, in bytes.
pub(super) const MAX_REQUEST: usize = 8 << 10;
const MAX_HEADERS: usize = 64;

/// A connection that never blocks.
pub(super) struct HttpConnection {
    socket: TcpStream,
    address: IpAddr,
    deadline: Instant,
    stage: Stage,
}

enum Stage {
    Reading { request: Vec<u8> },
    AwaitingMetrics(Method),
    Writing { unsent: Bytes },
    Over,
}

impl HttpConnection {
    pub(super) fn new(socket: TcpStream, address: IpAddr, now: Instant) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let stage = Stage::Reading { request: Vec::new() };
        Ok(Self { socket, address, deadline: now + TIMEOUT, stage })
    }

    pub(super) fn address(&self) -> IpAddr {
        self.address
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns whether this is a scrape that needs the result of a collection.
    pub(super) fn awaits_metrics(&self) -> bool {
        matches!(self.stage, Stage::AwaitingMetrics(_))
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Over) || now >= self.deadline
    }

    /// Returns the event that the connection waits for.
    pub(super) fn poll_item(&self) -> PollFd<'_> {
        let events = match self.stage {
            Stage::Reading { .. } => PollFlags::IN,
            // `poll` reports a broken connection even without any flags.
            Stage::AwaitingMetrics(_) => PollFlags::empty(),
            Stage::Writing { .. } | Stage::Over => PollFlags::OUT,
        };
        PollFd::new(&self.socket, events)
    }

    /// Responds with the result of a collection, if the connection waits for one.
    pub(super) fn handle_metrics(&mut self, response: &Response) {
        if let Stage::AwaitingMetrics(method) = self.stage {
            self.stage = Stage::responding(response, method);
            let result = self.write();
            self.end_after_error(result);
        }
    }

    /// Reads and writes what the socket allows now. Call this when its event occurs.
    pub(super) fn advance(&mut self, is_live: &dyn Fn() -> bool) {
        if self.awaits_metrics() {
            self.stage = Stage::Over;
            return;
        }
        let result = self.read(is_live).and_then(|()| self.write());
        self.end_after_error(result);
    }

    fn end_after_error(&mut self, result: io::Result<()>) {
        use io::ErrorKind::{Interrupted, WouldBlock};
        match result {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), Interrupted | WouldBlock) => {}
            // The client sees an error itself.
            Err(_) => self.stage = Stage::Over,
        }
    }

    fn read(&mut self, is_live: &dyn Fn() -> bool) -> io::Result<()> {
        let Stage::Reading { request } = &mut self.stage else { return Ok(()) };
        let mut buffer = [0; MAX_REQUEST];
        let available_bytes = MAX_REQUEST - request.len();
        let received = self.socket.read(&mut buffer[..available_bytes])?;
        request.extend_from_slice(&buffer[..received]);

        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        self.stage = match parsed.parse(request) {
            Ok(httparse::Status::Complete(_)) => Stage::after(&parsed, is_live),
            Ok(httparse::Status::Partial) if request.len() == MAX_REQUEST => {
                Stage::rejecting("431 Request Header Fields Too Large")
            }
            Ok(httparse::Status::Partial) if received > 0 => return Ok(()),
            _ => Stage::rejecting("400 Bad Request"),
        };
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let Stage::Writing { unsent } = &mut self.stage else { return Ok(()) };
        let written = self.socket.write(unsent)?;
        unsent.advance(written);
        if unsent.is_empty() {
            self.stage = Stage::Over;
        }
        Ok(())
    }
}

impl Stage {
    /// Returns the stage that follows a complete request.
    fn after(request: &httparse::Request<'_, '_>, is_live: &dyn Fn() -> bool) -> Self {
        let method = match request.method {
            Some("GET") => Method::Get,
            Some("HEAD") => Method::Head,
            _ => return Self::rejecting("405 Method Not Allowed"),
        };
        let path = request.path.and_then(|target| target.split('?').next());
        match path {
            Some("/metrics") => Self::AwaitingMetrics(method),
            Some("/live") if is_live() => Self::responding(&Response::status("200 OK"), method),
            Some("/live") => Self::responding(&Response::status("503 Service Unavailable"), method),
            _ => Self::responding(&Response::status("404 Not Found"), method),
        }
    }

    fn responding(response: &Response, method: Method) -> Self {
        Self::Writing { unsent: response.bytes(method) }
    }

    /// Responds to a request that is malformed, or uses another method.
    fn rejecting(status: &str) -> Self {
        Self::responding(&Response::status(status), Method::Get)
    }
}
