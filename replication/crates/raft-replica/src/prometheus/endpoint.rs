//! A small HTTP server for `/metrics` and `/live`.
//!
//! One thread serves all connections, and never blocks on one of them. It limits the number of
//! connections and the size and duration of each request, so slow and idle clients cost little and
//! do not delay others. A second thread collects the metrics, and all scrapes that are waiting
//! share its result.

mod connection;
mod response;
mod worker;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Resource, getrlimit};
use socket2::SockRef;

use self::connection::HttpConnection;
use self::response::Response;
use self::worker::Worker;
use super::prometheus_client::registry::Registry;

/// How many connections may be open. They take a sixteenth of the file descriptors at most.
const MAX_CONNECTIONS: usize = 64;

/// How many connections may wait to be accepted.
const LISTEN_BACKLOG: i32 = 1_024;

/// How long to wait after an error of the system, such as for want of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Serves the metrics of a registry. `/live` responds with 503 while `is_live` returns false.
///
/// `is_live` must not block, because it runs on the thread that serves all connections.
pub(super) fn serve(
    address: impl ToSocketAddrs,
    registry: Registry,
    is_live: impl Fn() -> bool + Send + 'static,
) -> io::Result<Endpoint> {
    let listener = TcpListener::bind(address)?;
    // A client may disconnect between `poll` and `accept`, and `accept` must not block in that
    // case.
    listener.set_nonblocking(true)?;
    SockRef::from(&listener).listen(LISTEN_BACKLOG)?;
    let address = listener.local_addr()?;
    let (stop, stopped) = UnixStream::pair()?;
    let max_files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let max_connections = usize::try_from(max_files / 16).unwrap_or(usize::MAX);
    let max_connections = max_connections.clamp(1, MAX_CONNECTIONS);
    let worker = Worker::start(registry)?;
    let is_live = Box::new(is_live);
    let service =
        Service { stopped, listener, connections: Vec::new(), max_connections, is_live, worker };
    let thread = spawn("metrics", move || service.run())?;
    Ok(Endpoint { address, stop: Some(stop), thread: Some(thread) })
}

/// Starts a thread with a name. The error names the operation that failed, because the system
/// reports only "Resource temporarily unavailable".
fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let started = thread::Builder::new().name(name.to_owned()).spawn(run);
    started.map_err(|error| io::Error::new(error.kind(), format!("cannot start a thread: {error}")))
}

/// Serves `/metrics` and `/live` for as long as it exists. [`serve`](super::serve) returns it.
///
/// Dropping it closes the port and all connections.
#[derive(Debug)]
#[must_use = "dropping it ends the service"]
pub struct Endpoint {
    address: SocketAddr,
    /// Dropped to end the thread.
    stop: Option<UnixStream>,
    thread: Option<JoinHandle<()>>,
}

impl Endpoint {
    /// Returns the address that it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // The panic hook already reported any panic.
            let _ = thread.join();
        }
    }
}

/// The state of the thread.
struct Service {
    /// The thread ends when the other end is closed.
    stopped: UnixStream,
    listener: TcpListener,
    /// The oldest comes first.
    connections: Vec<HttpConnection>,
    max_connections: usize,
    is_live: Box<dyn Fn() -> bool + Send>,
    /// Dropped last, so that a slow collection does not keep the port open.
    worker: Worker,
}

/// The sockets that were ready after a wait.
struct Ready {
    is_stopped: bool,
    has_new_connection: bool,
    has_metrics: bool,
    /// Whether each connection is ready, in their order.
    connections: Vec<bool>,
}

impl Service {
    fn run(mut self) {
        loop {
            let served = match self.wait() {
                Ok(ready) if ready.is_stopped => return,
                Ok(ready) => {
                    if ready.has_metrics {
                        // After the panic of a collector, the closed port fails scrapes and
                        // liveness checks alike.
                        let Some(response) = self.worker.take_response() else { return };
                        self.share(&response);
                    }
                    self.serve(ready)
                }
                Err(error) => Err(error),
            };
            if let Err(_error) = served {
                #[cfg(feature = "tracing")]
                crate::runtime::trace::log!(
                    debug, cause = %_error, "the metrics endpoint cannot accept"
                );
                thread::sleep(RETRY_INTERVAL);
            }
        }
    }

    /// Blocks until a socket is ready, or the oldest connection times out.
    fn wait(&self) -> io::Result<Ready> {
        let mut sockets = vec![
            PollFd::new(&self.stopped, PollFlags::IN),
            PollFd::new(&self.listener, PollFlags::IN),
            self.worker.poll_item(),
        ];
        sockets.extend(self.connections.iter().map(HttpConnection::poll_item));
        let mut timeout = None;
        if let Some(oldest) = self.connections.first() {
            let left = oldest.deadline().saturating_duration_since(Instant::now());
            timeout = Some(Timespec::try_from(left).map_err(io::Error::other)?);
        }
        retry_on_intr(|| poll(&mut sockets, timeout.as_ref()))?;
        let is_ready = |socket: &PollFd<'_>| !socket.revents().is_empty();
        Ok(Ready {
            is_stopped: is_ready(&sockets[0]),
            has_new_connection: is_ready(&sockets[1]),
            has_metrics: is_ready(&sockets[2]),
            connections: sockets[3..].iter().map(is_ready).collect(),
        })
    }

    /// Passes the result of a collection to all scrapes that are waiting.
    fn share(&mut self, response: &Response) {
        for connection in &mut self.connections {
            connection.handle_metrics(response);
        }
    }

    /// Serves the ready connections, and then accepts only one new connection. This gives each
    /// connection many chances to be served before a flood displaces it.
    fn serve(&mut self, ready: Ready) -> io::Result<()> {
        let now = Instant::now();
        let connections = std::mem::take(&mut self.connections);
        for (mut connection, is_ready) in connections.into_iter().zip(ready.connections) {
            if is_ready {
                connection.advance(&self.is_live);
            }
            if !connection.is_over(now) {
                self.connections.push(connection);
            }
        }
        if self.connections.iter().any(HttpConnection::awaits_metrics) {
            self.worker.collect();
        }
        if ready.has_new_connection {
            self.accept(now)?;
        }
        Ok(())
    }

    fn accept(&mut self, now: Instant) -> io::Result<()> {
        use io::ErrorKind::{ConnectionAborted, WouldBlock};
        let (socket, address) = match self.listener.accept() {
            Err(error) if matches!(error.kind(), ConnectionAborted | WouldBlock) => return Ok(()),
            accepted => accepted?,
        };
        self.connections.push(HttpConnection::new(socket, address.ip(), now)?);
        if self.connections.len() > self.max_connections {
            // Waiting scrapes count separately. Otherwise a flood of them could displace a liveness
            // check from the same address, and a flood of idle connections could displace a scrape.
            let group =
                |connection: &HttpConnection| (connection.address(), connection.awaits_metrics());
            let groups: Vec<_> = self.connections.iter().map(group).collect();
            self.connections.remove(surplus(&groups));
        }
        Ok(())
    }
}

/// Returns the first position of the most frequent group.
fn surplus<Group: Ord>(groups: &[Group]) -> usize {
    let mut counts = BTreeMap::<&Group, usize>::new();
    for group in groups {
        *counts.entry(group).or_default() += 1;
    }
    let rank = |position: &usize| Reverse(counts[&groups[*position]]);
    (0..groups.len()).min_by_key(rank).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::io::{Read, Write};
    use std::net::{IpAddr, TcpStream};

    use crossbeam_channel::{Receiver, Sender, unbounded};

    use super::connection::MAX_REQUEST;
    use super::*;
    use crate::prometheus::prometheus_client::collector;
    use crate::prometheus::prometheus_client::encoding::DescriptorEncoder;
    use crate::prometheus::prometheus_client::metrics::counter::Counter;

    /// Starts an endpoint with one counter.
    fn endpoint() -> Endpoint {
        let mut registry = Registry::default();
        registry.register("visits", "", Counter::<u64>::default());
        serve("127.0.0.1:0", registry, || true).unwrap()
    }

    fn send(address: SocketAddr, request: &str) -> TcpStream {
        // Together, the floods of these tests exceed the 256 files with which macOS begins.
        harness::raise_open_file_limit();
        let mut connection = TcpStream::connect(address).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        connection
    }

    fn respond(address: SocketAddr, request: &str) -> String {
        io::read_to_string(send(address, request)).unwrap()
    }

    /// A collector that blocks until it receives a permit. It fails once the sender is dropped.
    #[derive(Debug)]
    struct Gate(Receiver<()>);

    impl collector::Collector for Gate {
        fn encode(&self, _: DescriptorEncoder) -> fmt::Result {
            self.0.recv().map_err(|_| fmt::Error)
        }
    }

    /// Starts an endpoint that needs a permit for each collection.
    fn gated_endpoint() -> (Endpoint, Sender<()>) {
        let (permits, gate) = unbounded();
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Gate(gate)));
        (serve("127.0.0.1:0", registry, || true).unwrap(), permits)
    }

    #[test]
    fn a_liveness_check_fails_if_the_application_says_so() {
        let endpoint = serve("127.0.0.1:0", Registry::default(), || false).unwrap();
        let response = respond(endpoint.address(), "GET /live HTTP/1.1\r\n\r\n");
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    }

    #[test]
    fn concurrent_scrapes_share_one_collection() {
        let (endpoint, permits) = gated_endpoint();
        let scrape = |_| send(endpoint.address(), "GET /metrics HTTP/1.1\r\n\r\n");
        let scrapes: Vec<_> = (0..10).map(scrape).collect();
        // Connections are served in order, so this response shows that all scrapes are waiting.
        respond(endpoint.address(), "GET /live HTTP/1.1\r\n\r\n");
        permits.send(()).unwrap();
        drop(permits);
        for scrape in scrapes {
            assert!(io::read_to_string(scrape).unwrap().starts_with("HTTP/1.1 200 OK"));
        }
        let later = respond(endpoint.address(), "GET /metrics HTTP/1.1\r\n\r\n");
        assert!(later.starts_with("HTTP/1.1 500"), "a later scrape collects again: {later}");
    }

    #[test]
    fn a_liveness_check_is_served_during_a_flood_of_scrapes_whose_collection_hangs() {
        let (endpoint, _permits) = gated_endpoint();
        let mut slow_check = send(endpoint.address(), "GET /li");
        let scrape = |_| send(endpoint.address(), "GET /metrics HTTP/1.1\r\n\r\n");
        let _flood: Vec<_> = (0..MAX_CONNECTIONS * 2).map(scrape).collect();
        let response = respond(endpoint.address(), "HEAD /live HTTP/1.1\r\n\r\n");
        assert!(
            response.starts_with("HTTP/1.1 200 OK") && response.ends_with("\r\n\r\n"),
            "{response}"
        );

        slow_check.write_all(b"ve HTTP/1.1\r\n\r\n").unwrap();
        assert!(io::read_to_string(slow_check).unwrap().starts_with("HTTP/1.1 200 OK"));
    }

    #[test]
    fn only_a_request_for_the_metrics_gets_them() {
        let endpoint = endpoint();
        let response = respond(endpoint.address(), "GET /metrics?a=b HTTP/1.1\r\nHost: x\r\n\r\n");
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        assert!(
            head.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/plain; version="),
            "{head}"
        );
        let length = format!("\r\nContent-Length: {}\r\n", body.len());
        assert!(head.contains(&length) && body.contains("visits_total"), "{response}");

        let endless = format!("GET /metrics HTTP/1.1\r\nX: {}", "x".repeat(MAX_REQUEST - 26));
        for (request, status) in [
            ("HEAD /metrics HTTP/1.1\r\n\r\n", "200 OK"),
            ("GET / HTTP/1.1\r\n\r\n", "404 Not Found"),
            ("POST /metrics HTTP/1.1\r\n\r\n", "405 Method Not Allowed"),
            ("\u{1}\u{2}\r\n\r\n", "400 Bad Request"),
            (&endless, "431 Request Header Fields Too Large"),
        ] {
            let response = respond(endpoint.address(), request);
            assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{response}");
        }
    }

    #[test]
    fn a_scrape_is_served_while_earlier_clients_are_still_waiting() {
        let endpoint = endpoint();
        let connect = |_| TcpStream::connect(endpoint.address()).unwrap();
        let mut idle: Vec<_> = (0..MAX_CONNECTIONS + 10).map(connect).collect();
        let mut slow = idle.pop().unwrap();
        slow.write_all(b"GET /met").unwrap();
        let response = respond(endpoint.address(), "GET /metrics HTTP/1.1\r\n\r\n");
        assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");

        // If only its timeout closed the oldest connection, the slow one would time out too.
        assert_eq!(idle[0].read(&mut [0]).unwrap(), 0, "the oldest connection is closed");
        slow.write_all(b"rics HTTP/1.1\r\n\r\n").unwrap();
        assert!(io::read_to_string(slow).unwrap().starts_with("HTTP/1.1 200 OK"));
    }

    #[test]
    fn a_client_that_does_not_read_delays_no_other() {
        let mut registry = Registry::default();
        // The name appears three times, so the response does not fit into the buffers of a socket.
        // A long help text would do too, but scanning it takes an unoptimized build so long that
        // the connection could time out.
        let name = "x".repeat(4 << 20);
        registry.register(name, "", Counter::<u64>::default());
        let endpoint = serve("127.0.0.1:0", registry, || true).unwrap();
        let mut slow = TcpStream::connect(endpoint.address()).unwrap();
        slow.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
        slow.read_exact(&mut [0]).unwrap();
        assert!(respond(endpoint.address(), "GET / HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404"));
        assert!(io::read_to_string(slow).unwrap().ends_with("x_total 0\n"));
    }

    #[test]
    fn a_flood_displaces_its_own_oldest_connection() {
        let addresses = [1, 2, 3, 2, 3, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(surplus(&addresses), 2);
        assert_eq!(surplus(&addresses[..3]), 0);
    }

    #[test]
    fn dropping_the_endpoint_closes_its_port() {
        let endpoint = endpoint();
        let address = endpoint.address();
        drop(endpoint);
        // A child process of another test holds the socket until it calls `exec`.
        let began = Instant::now();
        while TcpStream::connect(address).is_ok() {
            assert!(began.elapsed() < Duration::from_secs(60), "the port stays open");
        }
    }
}
