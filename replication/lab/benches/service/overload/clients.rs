//! Clients that send each request once, and give up after a fixed time.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use lab::table::percentile;
use parking_lot::Mutex;
use replication_lab::http::Message;
use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_rustls::TlsConnector;
use uuid::Uuid;

use super::rows::{Kind, Workload};

/// The first timeout of the clients in `replication/clients/`. Here it includes the connection and
/// both transfers.
const PATIENCE: Duration = Duration::from_secs(6);

#[derive(Clone)]
pub struct Clients(Arc<Shared>);

struct Shared {
    address: SocketAddr,
    kind: Kind,
    body: Vec<u8>,
    /// With TLS, each request opens a new connection.
    tls: Option<TlsConnector>,
    idle: Mutex<Vec<TcpStream>>,
    last_failure: Mutex<String>,
}

/// How many requests ended in each way per second, and how long they took.
#[derive(Clone, Copy, Default)]
pub struct LoadReport {
    pub served: f64,
    pub refused: f64,
    pub given_up: f64,
    /// The median time of the served requests.
    pub latency: Duration,
    /// The longest delay in the start or the end of a request.
    pub max_lateness: Duration,
}

struct Finished {
    outcome: Outcome,
    ended: Instant,
    /// Counts from the time at which the request was due.
    latency: Duration,
    lateness: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum Outcome {
    /// A complete response with the status 200 arrived in time.
    Served,
    /// The response has another status, or the connection failed.
    Refused,
    GivenUp,
}

impl Clients {
    pub fn new(workload: &Workload, address: SocketAddr, root: Option<&Path>) -> Result<Self> {
        Ok(Self(Arc::new(Shared {
            address,
            kind: workload.kind,
            body: rmp_serde::to_vec_named(&workload.job)?,
            tls: root.map(connector).transpose()?,
            idle: Mutex::default(),
            last_failure: Mutex::default(),
        })))
    }

    pub fn last_failure(&self) -> String {
        self.0.last_failure.lock().clone()
    }

    /// Lets each connection send its next request as soon as it gets a response. Returns the served
    /// ones per second.
    ///
    /// The time includes the requests that are in flight at its end, so a partial batch does not
    /// distort the rate.
    pub async fn closed_loop(&self, connections: usize, time: Duration) -> f64 {
        let started = Instant::now();
        let mut tasks = JoinSet::new();
        for _ in 0..connections {
            let shared = Arc::clone(&self.0);
            tasks.spawn(async move {
                let mut served = 0;
                while started.elapsed() < time {
                    if shared.request(Instant::now()).await == Outcome::Served {
                        served += 1;
                    }
                }
                served
            });
        }
        let served: u32 = tasks.join_all().await.into_iter().sum();
        f64::from(served) / started.elapsed().as_secs_f64()
    }

    /// Starts requests at a fixed rate, however many are in flight. Counts those that end in
    /// `time`, after the warm-up.
    pub async fn open_loop(
        &self,
        per_second: f64,
        warm_up: Duration,
        time: Duration,
    ) -> LoadReport {
        let interval = Duration::from_secs_f64(1.0 / per_second);
        let mut due = Instant::now();
        let window = due + warm_up..due + warm_up + time;
        let mut tasks = JoinSet::new();
        while due < window.end {
            let shared = Arc::clone(&self.0);
            tasks.spawn(async move {
                let started = Instant::now();
                let outcome = shared.request(due).await;
                let ended = Instant::now();
                let lateness = (started - due).max(ended - (due + PATIENCE));
                Finished { outcome, ended, latency: ended - due, lateness }
            });
            due += interval;
            sleep_until(due).await;
        }

        let per_request = 1.0 / time.as_secs_f64();
        let mut report = LoadReport::default();
        let mut latencies = Vec::new();
        while let Some(result) = tasks.try_join_next() {
            let request = result.expect("a request does not panic");
            report.max_lateness = report.max_lateness.max(request.lateness);
            if !window.contains(&request.ended) {
                continue;
            }
            match request.outcome {
                Outcome::Served => latencies.push(request.latency),
                Outcome::Refused => report.refused += per_request,
                Outcome::GivenUp => report.given_up += per_request,
            }
        }
        report.served = latencies.len() as f64 * per_request;
        if !latencies.is_empty() {
            report.latency = percentile(&mut latencies, 50);
        }
        report
    }
}

impl Shared {
    async fn request(&self, due: Instant) -> Outcome {
        let deadline = due + PATIENCE;
        let (outcome, failure) = match timeout_at(deadline, self.status()).await {
            // A task that runs late may find its response before it finds its timeout.
            Ok(_) if Instant::now() > deadline => (Outcome::GivenUp, "a timeout".to_owned()),
            Ok(Ok(200)) => return Outcome::Served,
            Ok(Ok(status)) => (Outcome::Refused, format!("the status is {status}")),
            Ok(Err(error)) => (Outcome::Refused, error.to_string()),
            Err(_) => (Outcome::GivenUp, "a timeout".to_owned()),
        };
        *self.last_failure.lock() = failure;
        outcome
    }

    /// Sends a request, reads the whole response, and returns its status.
    async fn status(&self) -> Result<u16> {
        let idle = self.idle.lock().pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => TcpStream::connect(self.address).await?,
        };
        stream.set_nodelay(true)?;
        if let Some(tls) = &self.tls {
            let stream = tls.connect(self.address.ip().into(), stream).await?;
            return self.exchange(stream).await?.response.status();
        }
        let exchange = self.exchange(&mut stream).await?;
        if exchange.is_reusable {
            self.idle.lock().push(stream);
        }
        exchange.response.status()
    }

    /// Stops the upload if the response arrives early, as RFC 9112, §9.5 asks.
    async fn exchange(&self, stream: impl AsyncRead + AsyncWrite) -> Result<Exchange> {
        let (reader, mut writer) = io::split(stream);
        let mut reader = BufReader::new(reader);
        writer.write_all(self.head().as_bytes()).await?;
        if self.kind == Kind::AnnouncedCommand {
            let response = Message::read(&mut reader).await?;
            if response.status()? != 100 {
                return Ok(Exchange { response, is_reusable: false });
            }
        }

        let response = Message::read(&mut reader);
        tokio::pin!(response);
        tokio::select! {
            biased;
            response = &mut response => Ok(Exchange { response: response?, is_reusable: false }),
            sent = writer.write_all(&self.body) => {
                sent?;
                let response = response.await?;
                let is_reusable = response.header("connection") != Some("close");
                Ok(Exchange { response, is_reusable })
            }
        }
    }

    fn head(&self) -> String {
        let is_command = matches!(self.kind, Kind::Command | Kind::AnnouncedCommand);
        let path = if is_command { "/v1/command" } else { "/v1/query" };
        let mut head = format!(
            "POST {path} HTTP/1.1\r\nhost: {}\r\ncontent-type: application/msgpack\r\ncontent-length: {}\r\n",
            self.address,
            self.body.len()
        );
        if is_command {
            head += &format!("idempotency-key: {}\r\n", Uuid::now_v7());
        }
        if self.kind == Kind::AnnouncedCommand {
            head += "expect: 100-continue\r\n";
        }
        head + "\r\n"
    }
}

struct Exchange {
    response: Message,
    is_reusable: bool,
}

/// Returns a connector that trusts one certificate, and always does a full handshake.
fn connector(root: &Path) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(root)?)?;
    #[expect(deprecated, reason = "the servers use `ring` too")]
    let provider = rustls::crypto::ring::default_provider();
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(TlsConnector::from(Arc::new(config)))
}
