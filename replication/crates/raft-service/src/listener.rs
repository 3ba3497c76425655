//! Accepts HTTP connections and passes their requests to any axum router. The listener limits the
//! number of connections, the memory that they use, and the time that a client may take to send or
//! to read.

mod certificate;
mod connection;
mod half_close;
mod handshake;
mod table;
mod tracked;

use std::io;
use std::net::{self, SocketAddr};
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{interval, sleep};

pub(crate) use self::certificate::{Certificate, CertificateFiles};
use self::connection::Protocol;
use self::handshake::Handshakes;
use self::table::Table;
use self::tracked::{TrackedSocket, Tracker};
use crate::error::{Context, Error};
use crate::metrics::Metrics;
use crate::stop::Stop;

/// The maximum number of connections that the kernel queues until they are accepted. The number is
/// large because the clients of a failed server all reconnect at once.
const BACKLOG: u32 = 4_096;

/// How often the deadlines of the connections are checked.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failed `accept`. Without it, a process that has run out of file descriptors
/// would retry in a busy loop.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub(crate) struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Handshakes>,
    max_connections: u32,
}

/// The remote address of the connection on which a request arrived. The listener attaches it to
/// each request as an extension. If the client connects through a proxy, this is the proxy's
/// address.
#[derive(Clone, Copy)]
pub(crate) struct ClientAddress(pub SocketAddr);

/// The open connections of a listener.
struct Connections {
    protocol: Arc<Protocol>,
    table: Arc<Mutex<Table>>,
    /// Limits the number of connections. Each open socket holds one permit.
    permits: Arc<Semaphore>,
}

impl Listener {
    /// Creates a listener that serves plain HTTP on the socket. The caller must have entered a
    /// tokio runtime.
    pub(crate) fn new(socket: net::TcpListener, max_connections: u32) -> Result<Self, Error> {
        let failed = "cannot listen for clients";
        let socket = register(socket).context(failed)?;
        let address = socket.local_addr().context(failed)?;
        Ok(Self { socket, address, tls: None, max_connections })
    }

    /// Switches to HTTPS.
    pub(crate) fn encrypt(&mut self, certificate: Certificate) -> Result<(), Error> {
        let handshakes = Handshakes::start(certificate.server_config()?);
        self.tls = Some(handshakes.context("cannot start a thread")?);
        Ok(())
    }

    pub(crate) fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }

    /// Serves clients until `stop` is requested. After that, it finishes the requests in progress,
    /// and returns once all connections are closed.
    pub(crate) async fn serve(self, router: Router, metrics: Metrics, stop: Stop) {
        let table = Table::new(metrics.clone());
        // `with_state` makes axum build the service for each route once, here, instead of once per
        // request.
        let router = router.with_state(());
        let protocol = Protocol { tls: self.tls, router, metrics, stop: stop.clone() };
        let connections = Connections {
            protocol: Arc::new(protocol),
            table: Arc::new(Mutex::new(table)),
            permits: Arc::new(Semaphore::new(self.max_connections as usize)),
        };
        let mut expiry = interval(EXPIRY_INTERVAL);
        loop {
            tokio::select! {
                () = stop.requested() => break,
                _ = expiry.tick() => connections.table.lock().expire(Instant::now()),
                accepted = self.socket.accept() => match accepted {
                    Ok((socket, address)) => connections.add(socket, address).await,
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => {
                        tracing::warn!("cannot accept a client: {error}");
                        sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
        if let Err(error) = connections.add_backlog(self.socket).await {
            tracing::warn!("cannot accept the last clients: {error}");
        }
        let mut all_closed = pin!(connections.permits.acquire_many(self.max_connections));
        loop {
            tokio::select! {
                _ = &mut all_closed => return,
                _ = expiry.tick() => connections.table.lock().expire(Instant::now()),
            }
        }
    }
}

impl Connections {
    /// Accepts the connections that are still in the kernel's backlog, and then closes the
    /// listening socket. Closing the socket first would reset those connections, although their
    /// clients may already have sent complete requests.
    async fn add_backlog(&self, listener: TcpListener) -> io::Result<()> {
        // Bypass tokio and ask the kernel directly. tokio relies on readiness events, so it may
        // consider the backlog empty although a connection has just arrived.
        let listener = listener.into_std()?;
        for _ in 0..BACKLOG {
            let (socket, address) = match listener.accept() {
                Ok(accepted) => accepted,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
                Err(error) => return Err(error),
            };
            socket.set_nonblocking(true)?;
            self.add(TcpStream::from_std(socket)?, address).await;
        }
        Ok(())
    }

    async fn add(&self, socket: TcpStream, address: SocketAddr) {
        if self.permits.available_permits() == 0 {
            self.table.lock().evict(Instant::now());
        }
        let Ok(permit) = Arc::clone(&self.permits).acquire_owned().await else {
            return;
        };
        let (keep_open, evicted) = oneshot::channel();
        let tracker = Arc::new(Tracker::new(Arc::clone(&self.table), address, keep_open));
        let socket = TrackedSocket::new(socket, Arc::clone(&tracker), permit);
        let protocol = Arc::clone(&self.protocol);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = evicted => {}
                () = protocol.serve(socket, &tracker) => {}
            }
        });
    }
}

/// Registers a listening socket with the tokio runtime. This calls `listen` on the socket again in
/// order to set the size of the backlog, which the standard library has no option for.
fn register(socket: net::TcpListener) -> io::Result<TcpListener> {
    socket.set_nonblocking(true)?;
    let descriptor = OwnedFd::from(socket);
    TcpSocket::from_std_stream(descriptor.into()).listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::routing::get;

    use super::*;

    #[tokio::test]
    async fn a_stopping_listener_answers_the_requests_in_its_backlog() {
        let socket = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = Listener::new(socket, 16).unwrap();
        let mut clients = Vec::new();
        for _ in 0..8 {
            let mut client = net::TcpStream::connect(listener.address).unwrap();
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
            clients.push(client);
        }
        let stop = Stop::default();
        stop.request();

        let router = Router::new().route("/", get(|| async { "answered" }));
        listener.serve(router, Metrics::default(), stop).await;

        for client in clients {
            assert!(io::read_to_string(client).unwrap().ends_with("answered"));
        }
    }

    /// If a body ends after its response was buffered, hyper takes the next request without sending
    /// that response.
    #[tokio::test]
    async fn a_client_that_never_reads_cannot_pile_up_responses() {
        const REQUESTS: usize = 20_000;
        static HANDLED: AtomicUsize = AtomicUsize::new(0);

        let socket = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = Listener::new(socket, 16).unwrap();
        let mut client = net::TcpStream::connect(listener.address).unwrap();
        let ignore_body = async || {
            HANDLED.fetch_add(1, Ordering::Relaxed);
            [("padding", "x".repeat(4_000))]
        };
        let router = Router::new().route("/", get(ignore_body));
        tokio::spawn(listener.serve(router, Metrics::default(), Stop::default()));

        let flood = move || {
            let head = format!("HEAD / HTTP/1.1\r\npadding: {}\r\n", "x".repeat(1_976));
            let request = head + "expect: 100-continue\r\ncontent-length: 1\r\n\r\nx";
            // With this size, the end of hyper's buffer never separates a head from its body.
            assert_eq!(request.len(), 2_048);
            client.set_write_timeout(Some(Duration::from_millis(500)))?;
            (0..REQUESTS).try_for_each(|_| client.write_all(request.as_bytes()))
        };
        // The server may close the connection or stop reading, so the flood may fail.
        let _ = tokio::task::spawn_blocking(flood).await.unwrap();
        let handled = HANDLED.load(Ordering::Relaxed);
        assert!(handled < REQUESTS / 4, "the server holds {handled} responses");
    }
}
