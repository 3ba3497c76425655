//! Answers the requests of one client, in order.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_replica::{Pending, ProposeError, Replica};
use wildmatch::WildMatch;

use crate::command::{Command, Operation};
use crate::reply::{Error, MAX_REPLY_BYTES, Reply};
use crate::request::{Local, Request};
use crate::resp::{self, Decoder, Protocol};
use crate::store::Store;
use crate::transaction::Transaction;

/// Clients choose their commands by this version.
const REDIS_VERSION: &str = "7.2.0";

const READ_BYTES: usize = 64 << 10;

/// How many commands of a client may be in flight, and for how long it waits for each.
const MAX_IN_FLIGHT: usize = 512;
const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Connection<'a, W> {
    replica: &'a Replica<Store>,
    output: W,
    protocol: Protocol,
    transaction: Transaction,
    in_flight: VecDeque<InFlight>,
    /// The result of a linearizable read. It serves all reads that had arrived before it, up to the next write.
    view: Option<Result<Store, Error>>,
    is_closing: bool,
}

/// A command that was submitted.
struct InFlight {
    pending: Pending<Reply>,
    deadline: Instant,
}

impl<'a, W: Write> Connection<'a, W> {
    pub fn new(replica: &'a Replica<Store>, output: W) -> Self {
        Self {
            replica,
            output,
            protocol: Protocol::Resp2,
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
                match decoder.next_request() {
                    Ok(Some(words)) => self.dispatch(&words)?,
                    Ok(None) => break,
                    Err(error) => self.close(error.into())?,
                }
            }
            self.view = None;
            self.await_in_flight(0)?;
            self.output.flush()?;
        }
        Ok(())
    }

    fn dispatch(&mut self, words: &[Bytes]) -> io::Result<()> {
        let Some((name, args)) = words.split_first() else { return Ok(()) };
        match Request::parse(name, args) {
            request if self.transaction.is_open() => {
                self.handle_in_transaction(request, resp::size(words))
            }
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
        let reply = match request {
            Local::Hello(protocol) => {
                // Earlier requests get their replies in the earlier protocol.
                self.await_in_flight(0)?;
                self.protocol = protocol.unwrap_or(self.protocol);
                Ok(hello(self.protocol))
            }
            Local::Info => Ok(info(self.replica)),
            Local::Keys(pattern) => {
                self.read()?.map(|store| matching(store.keys().scan(0, usize::MAX).keys, &pattern))
            }
            Local::Scan { cursor, count, pattern } => self.read()?.map(|store| {
                let page = store.keys().scan(cursor, count);
                Reply::Array(vec![
                    Reply::text(page.next.to_string()),
                    matching(page.keys, &pattern),
                ])
            }),
            Local::Digest => {
                self.read()?.map(|store| Reply::Status(format!("{:016x}", store.keys().digest())))
            }
        };
        self.reply(reply)
    }

    /// Returns the store after all earlier commands. It is a clone, so a long scan delays no write.
    fn read(&mut self) -> io::Result<Result<Store, Error>> {
        self.await_in_flight(0)?;
        let read = || self.replica.read(Store::clone).map_err(|error| explain(self.replica, error));
        Ok(self.view.get_or_insert_with(read).clone())
    }

    fn submit(&mut self, command: Command) -> io::Result<()> {
        self.view = None;
        // Responses wait in memory, so a client may have only one large response in flight.
        let limit = if command.returns_values() { 0 } else { MAX_IN_FLIGHT - 1 };
        match self.replica.submit(command) {
            Ok(pending) => {
                let deadline = Instant::now() + TIMEOUT;
                self.in_flight.push_back(InFlight { pending, deadline });
            }
            Err(error) => self.reply(Err(explain_command(self.replica, error)))?,
        }
        self.await_in_flight(limit)
    }

    /// Sends the replies to the oldest commands, until at most `limit` are in flight.
    fn await_in_flight(&mut self, limit: usize) -> io::Result<()> {
        let excess = self.in_flight.len().saturating_sub(limit);
        for InFlight { pending, deadline } in self.in_flight.drain(..excess) {
            let response = pending.wait(deadline.saturating_duration_since(Instant::now()));
            let reply =
                response.unwrap_or_else(|error| explain_command(self.replica, error).into());
            self.protocol.encode(&reply, &mut self.output)?;
        }
        Ok(())
    }

    fn reply(&mut self, reply: Result<Reply, Error>) -> io::Result<()> {
        self.await_in_flight(0)?;
        let reply = reply.unwrap_or_else(Reply::Error).limit(MAX_REPLY_BYTES);
        self.protocol.encode(&reply, &mut self.output)
    }

    fn close(&mut self, last: Reply) -> io::Result<()> {
        self.is_closing = true;
        self.reply(Ok(last))
    }
}

fn explain_command(replica: &Replica<Store>, error: ProposeError<Reply>) -> Error {
    match error {
        ProposeError::NoSpace => Error::NoSpace,
        error => explain(replica, error),
    }
}

fn explain(replica: &Replica<Store>, error: impl Display) -> Error {
    Error::Replica { cause: error.to_string(), status: replica.status().to_string() }
}

fn matching(keys: Vec<&Bytes>, pattern: &WildMatch) -> Reply {
    let keys = keys.into_iter().filter(|key| pattern.matches(&String::from_utf8_lossy(key)));
    Reply::Array(keys.cloned().map(Reply::String).collect())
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
