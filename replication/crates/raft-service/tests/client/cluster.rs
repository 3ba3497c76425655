//! Three servers in this process, with TLS and tokens. Their state is a counter.

use std::sync::Arc;
use std::thread::{self, JoinHandle};

use clap::Parser;
use harness::{Site, loopback_host};
use raft_service::raft_replica::Replica;
use raft_service::{Entry, Options, Server, Service, StateMachine};
use rcgen::{CertificateParams, KeyPair};
use serde::{Deserialize, Serialize};
use service_harness::ServiceSite;

pub type Client = raft_service_client::Client<u64, u64, (), u64>;
pub type Builder = raft_service_client::Builder<u64, u64, (), u64>;

pub const WRITE_TOKEN: &str = "the-token-of-a-writer";
pub const READ_TOKEN: &str = "the-token-of-a-reader";

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64, _: &Entry) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Service for Counter {
    type Query = ();
    type Answer = u64;

    fn query(&self, (): &()) -> u64 {
        self.0
    }

    fn check(amount: &u64) -> Result<(), String> {
        if *amount == 0 { Err("zero changes nothing".to_owned()) } else { Ok(()) }
    }
}

#[derive(Parser)]
struct Args {
    #[command(flatten)]
    server: Options,
}

pub struct CounterService {
    pub urls: Vec<String>,
    certificate: String,
    servers: Vec<RunningServer>,
    /// Dropped after the servers.
    _site: Site,
}

/// Dropping this stops the server.
struct RunningServer {
    replica: Arc<Replica<Counter>>,
    thread: Option<JoinHandle<()>>,
}

impl CounterService {
    pub fn start() -> Self {
        Self::with_certificate(&CertificateParams::new([loopback_host().to_string()]).unwrap())
    }

    /// Starts servers that share a self-signed certificate.
    pub fn with_certificate(params: &CertificateParams) -> Self {
        let site = Site::with_clients(3);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap().pem();
        site.write("tls-cert", &certificate);
        site.write("tls-key", key.serialize_pem());
        site.write("tokens", format!("{WRITE_TOKEN}\n{READ_TOKEN} read\n"));

        let mut urls = Vec::new();
        let mut servers = Vec::new();
        for pid in 1..=3 {
            let server = Server::start(&options(&site, pid), Counter::default()).unwrap();
            urls.push(server.url());
            let replica = Arc::clone(server.replica());
            let thread = thread::spawn(|| server.run().unwrap());
            servers.push(RunningServer { replica, thread: Some(thread) });
        }
        Self { urls, certificate, servers, _site: site }
    }

    /// Returns the builder of a client that trusts the servers. It sets no token.
    pub fn builder(&self, urls: &[String]) -> Builder {
        Client::builder(urls).root_certificate(self.certificate.as_str())
    }

    pub fn client(&self, urls: &[String]) -> Client {
        self.builder(urls).token(WRITE_TOKEN).build().unwrap()
    }

    /// Stops the server at which clients begin.
    pub fn stop_first_server(&mut self) {
        self.servers.remove(0);
    }
}

impl Drop for RunningServer {
    fn drop(&mut self) {
        self.replica.shutdown();
        self.thread.take().unwrap().join().unwrap();
    }
}

/// Returns the options of a server. Each file is named after its option.
fn options(site: &Site, pid: u32) -> Options {
    let mut arguments = vec!["server".to_owned(), format!("--pid={pid}")];
    arguments.push(format!("--config={}", site.config_file().display()));
    for name in ["tls-cert", "tls-key", "tokens"] {
        arguments.push(format!("--{name}={}", site.path(name).display()));
    }
    Args::try_parse_from(arguments).unwrap().server
}
