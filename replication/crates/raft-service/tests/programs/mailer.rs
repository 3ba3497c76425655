//! A service with an outbox, a worker that delivers it, and all else that `Program` can add.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

use raft_service::axum::Router;
use raft_service::axum::routing::get;
use raft_service::schemars::{self, JsonSchema};
use raft_service::{Entry, Program, Service, StateMachine, Worker, clap};
use serde::{Deserialize, Serialize};

#[derive(clap::Args)]
struct Args {
    /// The address that receives each mail as a line, and acknowledges it with one byte
    #[arg(long)]
    relay: String,
    /// The election timeout, unless the configuration sets one
    #[arg(long, default_value_t = 500)]
    election_millis: u64,
    /// Where the replica listens for its peers, instead of its url
    #[arg(long)]
    listen: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Outbox(VecDeque<String>);

#[derive(Serialize, Deserialize, JsonSchema)]
enum Command {
    Send(String),
    /// Causes a division by zero, which the fuzzer in `replication/lab/` must find.
    Bill {
        cents: u32,
        senders: u32,
    },
    #[schemars(skip)]
    Sent(String),
}

impl StateMachine for Outbox {
    type Command = Command;
    type Response = ();

    fn apply(&mut self, command: Command, _: &Entry) {
        match command {
            Command::Send(mail) => self.0.push_back(mail),
            Command::Bill { cents, senders } => {
                self.0.push_back(format!("{} cents", cents / senders));
            }
            Command::Sent(mail) => self.0.retain(|waiting| *waiting != mail),
        }
    }
}

impl Service for Outbox {
    type Query = ();
    type Answer = VecDeque<String>;

    fn query(&self, (): &()) -> VecDeque<String> {
        self.0.clone()
    }
}

fn deliver(worker: &Worker<Outbox>, relay: &str) {
    while let Some(mail) = worker.wait_as_leader(|outbox| outbox.0.front().cloned()) {
        assert_ne!(mail, "poison");
        match send(relay, &mail) {
            Ok(()) => worker.replica().propose(&Command::Sent(mail)).unwrap(),
            Err(_) => worker.pause(Duration::MAX),
        }
    }
    tracing::info!("the worker has returned");
}

fn send(relay: &str, mail: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect(relay)?;
    writeln!(stream, "{mail}")?;
    stream.read_exact(&mut [0])
}

fn main() -> ExitCode {
    Program::run_with_options(|args: Args| {
        let election_timeout = Duration::from_millis(args.election_millis);
        let program = Program::new(Outbox::default)
            .replica(move |builder| builder.election_timeout(election_timeout))
            .replica(move |builder| match &args.listen {
                Some(address) => builder.listen(address),
                None => builder,
            })
            .worker("mail", move |worker| deliver(worker, &args.relay))
            .routes(|server| Router::new().route("/", get(server.url())))
            .allow_origin("https://shop.test")
            .openapi("mailer", "1.2");
        Ok(program)
    })
}
