//! One connection of the endpoint, which carries one request and its response.

use std::io::{self, Read, Write};
use std::net::{IpAddr, TcpStream};
use std::time::{Duration, Instant};

use prometheus_client::registry::Registry;
use rustix::event::{PollFd, PollFlags};

use super::response::Response;

/// How long a connection may last. By default, Prometheus waits as long for a scrape.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit of a request, in bytes.
pub(super) const MAX_REQUEST: usize = 8 << 10;
const MAX_HEADERS: usize = 64;

/// A connection that never blocks.
pub(super) struct Connection {
    socket: TcpStream,
    address: IpAddr,
    deadline: Instant,
    stage: Stage,
}

enum Stage {
    Reading { request: Vec<u8> },
    Writing { response: Vec<u8>, written: usize },
    Over,
}

impl Connection {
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

    pub(super) fn is_over(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Over) || now >= self.deadline
    }

    /// Returns the event that the connection waits for.
    pub(super) fn poll_item(&self) -> PollFd<'_> {
        let events = match self.stage {
            Stage::Reading { .. } => PollFlags::IN,
            Stage::Writing { .. } | Stage::Over => PollFlags::OUT,
        };
        PollFd::new(&self.socket, events)
    }

    /// Reads and writes what the socket allows now.
    pub(super) fn advance(&mut self, registry: &Registry) {
        use io::ErrorKind::{Interrupted, WouldBlock};
        match self.read(registry).and_then(|()| self.write()) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), Interrupted | WouldBlock) => {}
            // The client sees an error itself.
            Err(_) => self.stage = Stage::Over,
        }
    }

    fn read(&mut self, registry: &Registry) -> io::Result<()> {
        let Stage::Reading { request } = &mut self.stage else { return Ok(()) };
        let mut buffer = [0; MAX_REQUEST];
        let room = MAX_REQUEST - request.len();
        let received = self.socket.read(&mut buffer[..room])?;
        request.extend_from_slice(&buffer[..received]);

        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut parsed = httparse::Request::new(&mut headers);
        let response = match parsed.parse(request) {
            Ok(httparse::Status::Complete(_)) => Response::to(&parsed, registry),
            Ok(httparse::Status::Partial) if request.len() == MAX_REQUEST => {
                Response::status("431 Request Header Fields Too Large")
            }
            Ok(httparse::Status::Partial) if received > 0 => return Ok(()),
            _ => Response::status("400 Bad Request"),
        };
        self.stage = Stage::Writing { response: response.to_string().into_bytes(), written: 0 };
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        let Stage::Writing { response, written } = &mut self.stage else { return Ok(()) };
        *written += self.socket.write(&response[*written..])?;
        if *written == response.len() {
            self.stage = Stage::Over;
        }
        Ok(())
    }
}
