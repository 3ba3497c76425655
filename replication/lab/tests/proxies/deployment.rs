//! Three servers with TLS and tokens on machines of their own, and a fourth machine for a proxy and
//! its clients.

use std::path::PathBuf;
use std::{panic, thread};

use harness::{Site, configuration, poll};
use lab::network::{Impairment, Machine, machines};
use lab::process::{isolate_mounts, run, shell};
use replication_lab::programs::bookings;
use serde_json::{Value, json};
use service_harness::http::{Request, command, get, query, trust};
use service_harness::{Cluster, ServiceSite};

const TOKEN: &str = "the-token-that-all-clients-of-this-test-share";

const OPTIONS: &[&str] = &["--tls-cert", "chain.pem", "--tls-key", "key.pem", "--tokens", "tokens"];

/// The proxies check the name of a server, while the test's own client checks addresses.
const CREATE_CERTIFICATE: &str = "
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out chain.pem \
        -subj /CN=$$ -addext basicConstraints=critical,CA:FALSE \
        -addext subjectAltName=DNS:bookings.example.com,IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3,IP:10.0.0.4";

pub struct Deployment {
    pub servers: Cluster,
    machines: Vec<Machine>,
}

impl Deployment {
    /// Starts the servers, and runs a test on the fourth machine, in a thread with its own mounts.
    pub fn run(test: impl FnOnce(&mut Self) + Send) {
        let program = bookings().unwrap();
        let isolated = || {
            isolate_mounts()?;
            let machines = machines(4)?;
            machines[3].namespace.clone().enter(|| {
                test(&mut Self::start(program, machines));
                Ok(())
            })
        };
        let result = thread::scope(|scope| scope.spawn(isolated).join());
        result.unwrap_or_else(|payload| panic::resume_unwind(payload)).unwrap();
    }

    fn start(program: PathBuf, machines: Vec<Machine>) -> Self {
        let machine = |pid: u32| &machines[pid as usize - 1];
        let site = Site::empty();
        site.configure(&configuration(&[1, 2, 3].map(|pid| (pid, machine(pid).url()))));
        site.set_info("clients", |pid| json!(format!("{}:8080", machine(pid).address)));
        site.set_info("metrics", |pid| json!(format!("{}:9101", machine(pid).address)));
        site.set_info("folder", |pid| json!(site.data(pid)));
        let site = site.with_keys();
        site.write("tokens", TOKEN);
        run(shell(CREATE_CERTIFICATE).current_dir(site.directory())).unwrap();
        trust(&site.path("chain.pem"));

        let namespaces = [1, 2, 3].map(|pid| machine(pid).namespace.clone());
        let command = move |site: &Site, pid| {
            namespaces[pid as usize - 1].wrap(&site.server_command(&program, pid, OPTIONS))
        };
        let mut servers = Cluster::new(site, command).with_https();
        servers.start_all().unwrap();
        Self { servers, machines }
    }

    /// Stops a server with SIGTERM, starts it again, and waits until it is ready.
    pub fn restart(&mut self, pid: u32) {
        self.servers.terminate(pid).unwrap();
        self.servers.start(pid).unwrap();
        self.servers.await_ready(pid).unwrap();
    }

    /// Separates the first server from its peers but not from the proxy, and waits until only the
    /// peers are ready.
    pub fn cut_off_first_server(&self) -> Impairment {
        let first = &self.machines[0];
        let mut rules = Vec::new();
        for peer in &self.machines[1..3] {
            rules.push(first.drop_packets_from(peer).unwrap());
            rules.push(peer.drop_packets_from(first).unwrap());
        }
        let ask = || [1, 2, 3].map(|pid| get("/ready").send(&self.servers.url(pid)).status);
        poll("the partition", ask, |statuses| *statuses == [503, 200, 200]);
        rules.into_iter().collect()
    }

    /// Returns the sum over all servers of the series that begin with this text.
    pub fn total(&self, prefix: &str) -> u64 {
        let mut total = 0;
        for url in self.servers.urls() {
            let metrics = authorized(get("/metrics")).send(&url);
            assert_eq!(metrics.status, 200, "{metrics:?}");
            let metrics = String::from_utf8(metrics.body).unwrap();
            for line in metrics.lines().filter(|line| line.starts_with(prefix)) {
                let (_, value) = line.rsplit_once(' ').unwrap();
                total += value.parse::<u64>().unwrap();
            }
        }
        total
    }
}

pub fn authorized(request: Request) -> Request {
    request.header("authorization", format!("Bearer {TOKEN}"))
}

/// Returns a command that adds one seat. It carries no idempotency key, so a retry shows in the
/// stock.
pub fn restock() -> Request {
    authorized(command(&json!({"Restock": {"item": "seat", "count": 1}})))
}

pub fn stock_query() -> Value {
    json!({"Stock": {"item": "seat"}})
}

pub fn stock(url: &str) -> u64 {
    authorized(query(&stock_query())).send(url).ok()["Stock"].as_u64().unwrap()
}
