//! Accepts the clients of the admin socket, and bounds their number, their requests and their time.
//!
//! One thread reads all requests without blocking. Only a complete request gets a thread of its
//! own.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use raft_cluster::Config;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::handler::{handle, send_failure};
use super::protocol::Request;
use super::socket::SocketFile;
use crate::runtime::{Shared, Threads, WaitGroup};
use crate::storage::Directory;

/// How many requests may be incomplete. A further client replaces the oldest one, so stuck clients
/// cannot lock out others.
const MAX_INCOMPLETE: usize = 32;
const MAX_REQUEST_BYTES: usize = 256 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How many requests run at a time. Slow operations have a lower limit, so that quick ones, such as
/// health checks, can always run.
const MAX_RUNNING: usize = 32;
const MAX_RUNNING_SLOW: usize = 16;

/// How long a stopping server waits for its clients to read their results.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// The pause after an error. A lack of file descriptors would otherwise cause a busy loop.
const BACKOFF: Duration = Duration::from_millis(100);

/// Serves the admin socket of a data directory until the server stops.
pub(in crate::replica) fn serve(
    directory: Directory,
    config: Config,
    threads: &mut Threads,
) -> io::Result<()> {
    let socket = SocketFile::bind(directory.clone())?;
    let stop = threads.shared().stopped.socket()?;
    let listener = Listener { socket, stop, incomplete: VecDeque::new() };
    threads.spawn("admin", listener, move |listener, shared| {
        thread::scope(|scope| {
            let clients = Vec::new();
            let running = WaitGroup::new();
            listener.run(Handlers {
                scope,
                shared,
                config: &config,
                directory: &directory,
                clients,
                running,
            });
        });
        Ok(())
    })
}

struct Listener {
    socket: SocketFile,
    /// Becomes readable when the server stops.
    stop: UnixStream,
    /// The oldest one comes first.
    incomplete: VecDeque<Incomplete>,
}

struct Incomplete {
    stream: UnixStream,
    bytes: Vec<u8>,
    deadline: Instant,
}

struct Handlers<'scope, 'env> {
    scope: &'scope Scope<'scope, 'env>,
    shared: &'env Shared,
    config: &'env Config,
    directory: &'env Directory,
    clients: Vec<Weak<UnixStream>>,
    running: WaitGroup,
}

impl Listener {
    fn run(&mut self, mut handlers: Handlers) {
        while !handlers.shared.stopped.is_set() {
            // After an error, a connecting client stays in the listen backlog. It is accepted in a
            // later iteration, or times out by itself.
            if self.wait().and_then(|()| self.accept()).is_err() {
                thread::sleep(BACKOFF);
            }
            for mut client in std::mem::take(&mut self.incomplete) {
                match client.read() {
                    Ok(Some(request)) => handlers.start(client.stream, request),
                    Ok(None) => self.incomplete.push_back(client),
                    Err(error) => send_failure(
                        &client.stream,
                        format!("the server cannot read the request: {error}"),
                    ),
                }
            }
        }
        handlers.stop();
    }

    fn wait(&self) -> io::Result<()> {
        let clients = self.incomplete.iter().map(|client| client.stream.as_fd());
        let all: [BorrowedFd; 2] = [self.stop.as_fd(), self.socket.listener.as_fd()];
        let mut all: Vec<_> =
            clients.chain(all).map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
        let oldest = self.incomplete.front();
        let left = oldest.map(|oldest| oldest.deadline.saturating_duration_since(Instant::now()));
        let timeout = left.map(Timespec::try_from).transpose().map_err(io::Error::other)?;
        poll(&mut all, timeout.as_ref())?;
        Ok(())
    }

    fn accept(&mut self) -> io::Result<()> {
        let (stream, _) = match self.socket.listener.accept() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            result => result?,
        };
        stream.set_nonblocking(true)?;
        if self.incomplete.len() == MAX_INCOMPLETE {
            self.incomplete.pop_front();
        }
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        self.incomplete.push_back(Incomplete { stream, bytes: Vec::new(), deadline });
        Ok(())
    }
}

impl Incomplete {
    /// Reads the bytes that are available. Returns the request if it is complete.
    fn read(&mut self) -> io::Result<Option<Request>> {
        let available_bytes = MAX_REQUEST_BYTES - self.bytes.len();
        match (&self.stream).take(available_bytes as u64).read_to_end(&mut self.bytes) {
            _ if self.bytes.ends_with(b"\n") => Ok(Some(serde_json::from_slice(&self.bytes)?)),
            Ok(_) => Err(io::Error::other("it is incomplete or too large")),
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            Err(_) if Instant::now() >= self.deadline => Err(ErrorKind::TimedOut.into()),
            Err(_) => Ok(None),
        }
    }
}

impl Handlers<'_, '_> {
    fn start(&mut self, stream: UnixStream, request: Request) {
        self.clients.retain(|client| client.strong_count() > 0);
        let limit = if request.operation.is_quick() { MAX_RUNNING } else { MAX_RUNNING_SLOW };
        if self.clients.len() >= limit {
            return send_failure(&stream, "the server has too many requests; try again later");
        }
        let Self { shared, config, directory, .. } = *self;
        let stream = Arc::new(stream);
        let client = Arc::clone(&stream);
        let token = self.running.token();
        let builder = thread::Builder::new().name("admin-client".to_owned());
        let started = builder.spawn_scoped(self.scope, move || {
            handle(&client, request, shared, config, directory);
            drop(token);
        });
        match started {
            Ok(_) => self.clients.push(Arc::downgrade(&stream)),
            Err(error) => {
                send_failure(&stream, format!("the server cannot start a thread: {error}"));
            }
        }
    }

    /// Disconnects the clients that do not take their results. All operations end when the server
    /// stops.
    fn stop(mut self) {
        if !self.running.wait(DRAIN_TIMEOUT) {
            for client in self.clients.iter().filter_map(Weak::upgrade) {
                // This fails only if the client disconnected.
                let _ = client.shutdown(Shutdown::Both);
            }
        }
    }
}
