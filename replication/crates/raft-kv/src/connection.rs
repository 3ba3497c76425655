//! Answers the requests of one client, in order.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Read};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_replica::{Pending, ProposeError, Replica};

use crate::command::{Command, Operation, Proposal};
use crate::login::Login;
use crate::output::Output;
use crate::reply::{Error, MAX_REPLY_BYTES, Reply};
use crate::request::{Hello, Local, Request};
use crate::resp::{self, Decoder, Limits, Protocol};
use crate::scan;
use crate::store::Store;
use crate::transaction::Transaction;

/// Clients choose their commands by this version.
const REDIS_VERSION: &str = "7.2.0";

const READ_BYTES: usize = 64 << 10;

/// How many commands of a client may be in flight, and for how long it waits for each.
const MAX_IN_FLIGHT: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(10);

/// A client must authenticate within this many requests. This also limits the replies that it can
/// leave unread.
const MAX_UNAUTHENTICATED_REQUESTS: usize = 32;

pub struct Connection<'a> {
    replica: &'a Replica<Store>,
    login: &'a Login,
    unauthenticated_requests: usize,
    output: Output<'a>,
    transaction: Transaction,
    in_flight: VecDeque<InFlight>,
    /// The result of a linearizable read. It serves all reads that had arrived before it, up to the
    /// next write.
    view: Option<Result<Store, Error>>,
    is_closing: bool,
}

/// A command that was submitted.
struct InFlight {
    pending: Result<Pending<Reply>, ProposeError<Reply>>,
    deadline: Instant,
}

impl<'a> Connection<'a> {
    pub fn new(replica: &'a Replica<Store>, login: &'a Login, output: Output<'a>) -> Self {
        Self {
            replica,
            login,
            unauthenticated_requests: 0,
            output,
            transaction: Transaction::default(),
            in_flight: VecDeque::new(),
            view: None,
            is_closing: false,
        }
    }

    /// Serves the client until it leaves or violates the protocol.
    pub fn serve(mut self, mut input: impl Read) -> io::Result<()> {
        let mut decoder = Decoder::default();
        let mut buffer = vec![0; READ_BYTES];
        while !self.is_closing {
            match input.read(&mut buffer)? {
                0 => break,
                length => decoder.extend(&buffer[..length]),
            }
            while !self.is_closing {
                match decoder.next_request(self.limits()) {
                    Ok(Some(words)) => self.dispatch(&words)?,
                    Ok(None) => break,
                    Err(error) => self.close(error.into())?,
                }
            }
            self.view = None;
            self.await_in_flight(0)?;
            self.flush()?;
        }
        Ok(())
    }

    fn limits(&self) -> Limits {
        if self.login.is_authenticated() { Limits::AUTHENTICATED } else { Limits::UNAUTHENTICATED }
    }

    fn dispatch(&mut self, words: &[Bytes]) -> io::Result<()> {
        if !self.login.is_authenticated() {
            // Empty requests count too. An endless stream of them would take a processor.
            self.unauthenticated_requests += 1;
            if self.unauthenticated_requests > MAX_UNAUTHENTICATED_REQUESTS {
                return self.close(Error::NotAuthenticated.into());
            }
            if words.first().is_some_and(|name| Request::needs_authentication(name)) {
                return self.reply(Err(Error::NotAuthenticated));
            }
        }
        let Some((name, args)) = words.split_first() else { return Ok(()) };
        let request = Request::parse(name, args);
        if self.transaction.is_open() {
            return self.handle_in_transaction(request, resp::size(words));
        }
        match request {
            Ok(request) => self.handle(request),
            Err(error) => self.reply(Err(error)),
        }
    }

    fn handle(&mut self, request: Request) -> io::Result<()> {
        let reply = match request {
            Request::Operation(Operation::Constant(reply)) => Ok(reply),
            Request::Operation(Operation::Query(query)) => {
                self.read()?.map(|store| store.query(&query))
            }
            Request::Operation(operation) => return self.submit(Command::Single(operation)),
            Request::Local(request) => return self.handle_local(request),
            Request::Watch(keys) => match self.read()? {
                Ok(store) => self.transaction.watch(&keys, store.keys()),
                Err(error) => Err(self.transaction.abort(error)),
            },
            Request::Quit => return self.close(Reply::Ok),
            Request::Unwatch => Ok(self.transaction.reset()),
            Request::Multi => self.transaction.open(),
            Request::Exec => Err(Error::ExecWithoutMulti),
            Request::Discard => Err(Error::DiscardWithoutMulti),
        };
        self.reply(reply)
    }

    fn handle_in_transaction(
        &mut self,
        request: Result<Request, Error>,
        bytes: usize,
    ) -> io::Result<()> {
        let reply = match request {
            Ok(Request::Operation(operation)) => self.transaction.queue(operation, bytes),
            Ok(Request::Unwatch) => self.transaction.queue(Operation::Constant(Reply::Ok), bytes),
            Ok(Request::Exec) => match self.transaction.finish() {
                Ok(command) => return self.submit(command),
                Err(error) => Err(error),
            },
            Ok(Request::Quit) => return self.close(Reply::Ok),
            Ok(Request::Discard) => Ok(self.transaction.reset()),
            Ok(Request::Multi) => self.transaction.open(),
            Ok(Request::Watch(_)) => Err(Error::WatchInMulti),
            Ok(Request::Local(_)) => Err(self.transaction.abort(Error::NotInTransaction)),
            Err(error) => Err(self.transaction.abort(error)),
        };
        self.reply(reply)
    }

    fn handle_local(&mut self, request: Local) -> io::Result<()> {
        // Earlier replies keep their protocol. If the client disconnected, this also ends its
        // pipeline of slow scans.
        self.await_in_flight(0)?;
        self.flush()?;
        let reply = match request {
            Local::Auth(credentials) => self.login.authenticate(&credentials).map(|()| Reply::Ok),
            Local::Hello(hello) => self.greet(hello),
            Local::Info => Ok(info(self.replica)),
            Local::Keys(pattern) => {
                self.read()?.and_then(|store| scan::all_keys(pattern, store.keys()))
            }
            Local::Scan(scan) => self.read()?.and_then(|store| scan.run(store.keys())),
            Local::Digest => {
                self.read()?.map(|store| Reply::Status(format!("{:016x}", store.keys().digest())))
            }
        };
        self.reply(reply)
    }

    fn greet(&mut self, Hello { protocol, credentials }: Hello) -> Result<Reply, Error> {
        if let Some(credentials) = credentials {
            self.login.authenticate(&credentials)?;
        }
        if !self.login.is_authenticated() {
            return Err(Error::NotAuthenticated);
        }
        if let Some(protocol) = protocol {
            self.output.set_protocol(protocol);
        }
        Ok(hello(self.output.protocol()))
    }

    /// Returns the store after all earlier commands. It is a clone, so a long scan delays no write.
    fn read(&mut self) -> io::Result<Result<Store, Error>> {
        self.await_in_flight(0)?;
        let read = || self.replica.read(Store::clone).map_err(|error| explain(self.replica, error));
        Ok(self.view.get_or_insert_with(read).clone())
    }

    fn submit(&mut self, command: Command) -> io::Result<()> {
        self.view = None;
        if command.has_cost() {
            return self.submit_costly(command);
        }
        let submitted = InFlight::submit(&Proposal::Small(command), self.replica);
        // If the replica is busy, the next command can be accepted only after the earlier ones
        // complete.
        let limit = if submitted.pending.is_ok() { MAX_IN_FLIGHT - 1 } else { 0 };
        self.in_flight.push_back(submitted);
        self.await_in_flight(limit)
    }

    /// Proposes a command as a small one, and then as a large one if necessary. No later request
    /// may overtake the second attempt, so this waits for the reply.
    fn submit_costly(&mut self, command: Command) -> io::Result<()> {
        let small = InFlight::submit(&Proposal::Small(command.clone()), self.replica);
        self.await_in_flight(0)?;
        let reply = small.wait(self.replica);
        if reply != Reply::Error(Error::TooCostly) {
            return self.send(reply);
        }

        self.flush()?;
        let reservation = self.output.reserve(Proposal::MAX_LARGE_BYTES);
        let large = InFlight::submit(&Proposal::Large(command), self.replica);
        self.output.push(large.wait(self.replica));
        self.output.flush_with(reservation)
    }

    /// Sends the replies to the oldest commands, until at most `limit` are in flight.
    fn await_in_flight(&mut self, limit: usize) -> io::Result<()> {
        while self.in_flight.len() > limit {
            let Some(oldest) = self.in_flight.pop_front() else { break };
            self.send(oldest.wait(self.replica))?;
        }
        Ok(())
    }

    /// Sends a reply after those of all commands in flight.
    fn reply(&mut self, reply: Result<Reply, Error>) -> io::Result<()> {
        self.await_in_flight(0)?;
        match reply {
            Ok(reply) if reply.size() > MAX_REPLY_BYTES => self.send(Error::ReplyTooLarge.into()),
            Ok(reply) => self.send(reply),
            Err(error) => self.send(error.into()),
        }
    }

    fn send(&mut self, reply: Reply) -> io::Result<()> {
        self.output.push(reply);
        if self.output.needs_flush() {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        // A client that waits for memory must not keep an old copy of the store alive.
        if self.view.is_some() && !self.output.has_capacity() {
            self.view = None;
        }
        self.output.flush()
    }

    fn close(&mut self, last: Reply) -> io::Result<()> {
        self.is_closing = true;
        self.reply(Ok(last))
    }
}

impl InFlight {
    fn submit(proposal: &Proposal, replica: &Replica<Store>) -> Self {
        Self { pending: replica.submit(proposal), deadline: Instant::now() + TIMEOUT }
    }

    fn wait(self, replica: &Replica<Store>) -> Reply {
        let timeout = self.deadline.saturating_duration_since(Instant::now());
        match self.pending.and_then(|pending| pending.wait(timeout)) {
            Ok(reply) => reply,
            Err(ProposeError::NoSpace) => Error::NoSpace.into(),
            Err(error) => explain(replica, error).into(),
        }
    }
}

fn explain(replica: &Replica<Store>, error: impl Display) -> Error {
    Error::Replica { cause: error.to_string(), status: replica.status().to_string() }
}

fn hello(protocol: Protocol) -> Reply {
    let fields = [
        ("server", Reply::text("raft-kv")),
        ("version", Reply::text(REDIS_VERSION)),
        ("proto", Reply::Integer(protocol as i64)),
        ("id", Reply::Integer(0)),
        ("mode", Reply::text("standalone")),
        // Each server accepts writes.
        ("role", Reply::text("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(fields.map(|(name, value)| (Reply::text(name), value)).into())
}

fn info(replica: &Replica<Store>) -> Reply {
    // Clients split a value at its commas.
    let status = replica.status().to_string().replace(',', ";");
    Reply::text(format!("redis_version:{REDIS_VERSION}\r\nstatus:{status}\r\n"))
}
