//! Runs the TLS handshakes on threads of their own.
//!
//! Each handshake needs a signature, which takes milliseconds with a large RSA key, and after a
//! failover thousands of clients connect at once. If those handshakes ran on the HTTP threads, they
//! would delay all requests and health health checks.
//!
//! A handshake that has waited too long for a thread is dropped. Otherwise the queue could grow so
//! long that every client times out before its turn, and the server would compute only signatures
//! that nobody waits for.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::metrics::Metrics;
use crate::pool::Pool;

/// How long a handshake may wait for a thread. If it waits longer, the server closes the connection
/// without computing a signature.
///
/// The limit applies only to the first step of a handshake. The client's next message goes through
/// the same queue again, so a whole handshake can take more than twice this time.
const MAX_QUEUE_TIME: Duration = Duration::from_secs(1);

/// The maximum number of encrypted bytes that rustls buffers for a connection while the socket
/// cannot accept more.
const SEND_BUFFER_BYTES: usize = 8 << 10;

pub(super) struct Handshakes {
    config: Arc<ServerConfig>,
    pool: Pool,
    max_queue_time: Duration,
}

impl Handshakes {
    pub(super) fn start(config: Arc<ServerConfig>) -> io::Result<Self> {
        // Use only about half of the cores, so that the rest can keep serving the clients that are
        // already connected.
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let pool = Pool::start("service-tls", cores.div_ceil(2).min(8))?;
        Ok(Self { config, pool, max_queue_time: MAX_QUEUE_TIME })
    }

    pub(super) async fn accept<S>(&self, socket: S, metrics: &Metrics) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let hello = match LazyConfigAcceptor::new(Acceptor::default(), socket).await {
            Ok(hello) => hello,
            Err(error) => {
                // Count only invalid data as a failed handshake. A TCP health check, which connects
                // and then disconnects without sending anything, also ends up here.
                if error.kind() == io::ErrorKind::InvalidData {
                    metrics.handshake_failures.inc();
                }
                return Err(error);
            }
        };
        let deadline = Instant::now() + self.max_queue_time;
        let config = Arc::clone(&self.config);
        let metrics = metrics.clone();
        let handshake = async move {
            if Instant::now() > deadline {
                metrics.count_disconnect("too_many_handshakes");
                return Err(io::Error::other("the server is too busy for this handshake"));
            }
            let accept = hello.into_stream_with(config, |session| {
                session.set_buffer_limit(Some(SEND_BUFFER_BYTES));
            });
            let stream = accept.await;
            if stream.is_err() {
                metrics.handshake_failures.inc();
            }
            stream
        };
        self.pool.spawn(handshake).await
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::ring;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ClientConfig, ClientConnection, RootCertStore};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Sends a `ClientHello`, and returns the first bytes of the reply.
    #[expect(deprecated, reason = "the server uses `ring` too")]
    async fn reply_to_hello(max_queue_time: Duration) -> Vec<u8> {
        let provider = Arc::new(ring::default_provider());
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(identity.signing_key.serialize_der()).unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = builder.with_single_cert(vec![identity.cert.der().clone()], key).unwrap();
        let handshakes = Handshakes { max_queue_time, ..Handshakes::start(config.into()).unwrap() };

        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let config = builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let mut session =
            ClientConnection::new(config.into(), "localhost".try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        session.write_tls(&mut hello).unwrap();

        let (mut client, server) = duplex(1 << 16);
        client.write_all(&hello).await.unwrap();
        tokio::spawn(async move { handshakes.accept(server, &Metrics::default()).await });
        let mut reply = Vec::new();
        client.read_buf(&mut reply).await.unwrap();
        reply
    }

    #[tokio::test]
    async fn a_handshake_that_has_waited_too_long_gets_no_signature() {
        assert!(!reply_to_hello(Duration::from_secs(3_600)).await.is_empty());
        assert!(reply_to_hello(Duration::ZERO).await.is_empty());
    }
}
