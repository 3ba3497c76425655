//! A service with every quirk that the tests need, and servers for it in this process.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use clap::Parser;
use harness::{Site, loopback_host, wait_until};
use raft_replica::Replica;
use raft_service::{Caller, Entry, Error, Options, Server, Service, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;
use service_harness::http::{get, trust};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Tally(BTreeMap<String, u64>);

#[derive(Serialize, Deserialize)]
pub enum Command {
    Add { name: String, amount: Number },
    Internal,
    PanicInCheck,
    PanicInApply,
    NoJson,
}

#[derive(Serialize, Deserialize)]
pub enum Query {
    Get(String),
    All,
    Bytes(usize),
    Panic,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Output {
    Sum(Number),
    All(HashMap<String, u64>),
    Text(String),
    /// JSON cannot represent such keys.
    NoJson(BTreeMap<(u8, u8), u8>),
}

/// Panics if a worker of the async runtime encodes or decodes it.
#[derive(Debug, PartialEq)]
pub struct Number(pub u64);

impl StateMachine for Tally {
    type Command = Command;
    type Response = Output;

    fn apply(&mut self, command: Command, _: &Entry) -> Output {
        match command {
            Command::Add { name, amount } => {
                let sum = self.0.entry(name).or_default();
                *sum += amount.0;
                Output::Sum(Number(*sum))
            }
            Command::NoJson => Output::NoJson([((1, 2), 3)].into()),
            _ => panic!("the test wants a panic in `apply`"),
        }
    }
}

impl Service for Tally {
    type Query = Query;
    type Answer = Output;

    fn query(&self, query: &Query) -> Output {
        assert_outside_runtime();
        match query {
            Query::Get(name) => Output::Sum(Number(self.0.get(name).copied().unwrap_or(0))),
            Query::All => Output::All(self.0.clone().into_iter().collect()),
            Query::Bytes(count) => Output::Text("x".repeat(*count)),
            Query::Panic => panic!("the test wants a panic in `query`"),
        }
    }

    fn check(command: &Command) -> Result<(), String> {
        assert_outside_runtime();
        match command {
            Command::Internal => Err("only for internal use".to_owned()),
            Command::PanicInCheck => panic!("the test wants a panic in `check`"),
            _ => Ok(()),
        }
    }

    fn may_propose(caller: &Caller, command: &Command) -> bool {
        match command {
            Command::Add { name, .. } => may_use(caller, name),
            _ => true,
        }
    }

    fn may_query(caller: &Caller, query: &Query) -> bool {
        match query {
            Query::Get(name) => may_use(caller, name),
            _ => true,
        }
    }
}

/// A counter such as `red/jobs` belongs to the caller `red`.
fn may_use(caller: &Caller, counter: &str) -> bool {
    assert_outside_runtime();
    counter.split_once('/').is_none_or(|(owner, _)| caller.may_act_as(owner))
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        assert_outside_runtime();
        self.0.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        assert_outside_runtime();
        u64::deserialize(from).map(Self)
    }
}

fn assert_outside_runtime() {
    assert!(tokio::runtime::Handle::try_current().is_err(), "the user's code runs in tokio");
}

pub fn add(name: &str, amount: u64) -> serde_json::Value {
    json!({"Add": {"name": name, "amount": amount}})
}

/// Writes `NAME.pem` and `NAME.key`, and makes the test's own HTTP client trust the certificate.
pub fn create_certificate(site: &Site, name: &str) {
    let certified = rcgen::generate_simple_self_signed([loopback_host().to_string()]).unwrap();
    site.write(&format!("{name}.key"), certified.signing_key.serialize_pem());
    trust(&site.write(&format!("{name}.pem"), certified.cert.pem()));
}

pub fn options(site: &Site, pid: u32) -> Options {
    #[derive(Parser)]
    struct Args {
        #[command(flatten)]
        options: Options,
    }
    let config = format!("--config={}", site.config_file().display());
    Args::parse_from(["tally", "--pid", &pid.to_string(), &config]).options
}

/// Starts these servers in this process, and waits until they work.
pub fn start<const N: usize>(site: &Site, pids: [u32; N]) -> [Running; N] {
    let servers = pids.map(|pid| Running::start(&options(site, pid)));
    for server in &servers {
        server.await_ready();
    }
    servers
}

/// A server in a thread of this process.
pub struct Running {
    pub url: String,
    pub replica: Arc<Replica<Tally>>,
    thread: Option<JoinHandle<Result<(), Error>>>,
}

impl Running {
    pub fn start(options: &Options) -> Self {
        let server = Server::start(options, Tally::default()).unwrap();
        let url = server.url();
        let replica = Arc::clone(server.replica());
        Self { url, replica, thread: Some(thread::spawn(|| server.run())) }
    }

    pub fn await_ready(&self) {
        wait_until(|| get("/ready").send(&self.url).status == 200);
    }

    /// Waits until the server ends by itself.
    pub fn join(mut self) -> Result<(), Error> {
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.replica.shutdown();
    }
}
