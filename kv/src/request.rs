//! Parses the words of a request.

mod operation;

use bytes::Bytes;
use wildmatch::WildMatch;

use crate::command::Operation;
use crate::reply::{Error, Reply};
use crate::resp::Protocol;
use crate::word::{integer, keyword};

pub enum Request {
    Operation(Operation),
    Local(Local),
    Multi,
    Exec,
    Discard,
    Watch(Vec<Bytes>),
    Unwatch,
    Quit,
}

/// A request that cannot be part of a transaction. It concerns only this server, or would hold up the log.
pub enum Local {
    Hello(Option<Protocol>),
    Info,
    Keys(WildMatch),
    Scan { cursor: u64, count: usize, pattern: WildMatch },
    Digest,
}

impl Request {
    /// Fails for an unknown name or a wrong number of arguments. As in Redis, only these errors abort a transaction.
    /// A request with any other error becomes an operation that replies with it.
    pub fn parse(name: &[u8], args: &[Bytes]) -> Result<Self, Error> {
        let name = keyword(name);
        check_arity(&name, args.len())?;
        Ok(Self::parse_args(&name, args).unwrap_or_else(|error| Self::constant(error.into())))
    }

    fn parse_args(name: &str, args: &[Bytes]) -> Result<Self, Error> {
        Ok(match (name, args) {
            ("multi", _) => Self::Multi,
            ("exec", _) => Self::Exec,
            ("discard", _) => Self::Discard,
            ("watch", keys) => Self::Watch(keys.to_vec()),
            ("unwatch", _) => Self::Unwatch,
            ("quit", _) => Self::Quit,
            ("hello", _) => Self::Local(hello(args)?),
            ("info", _) => Self::Local(Local::Info),
            ("keys", [text]) => Self::Local(Local::Keys(pattern(text)?)),
            ("scan", [cursor, options @ ..]) => Self::Local(scan(cursor, options)?),
            ("debug", [action]) if keyword(action) == "digest" => Self::Local(Local::Digest),
            ("ping", []) => Self::constant(Reply::Status("PONG".into())),
            ("ping" | "echo", [text]) => Self::constant(Reply::String(text.clone())),
            ("ping", _) => return Err(Error::Arity(name.into())),
            // Clients send the following when they connect.
            ("select", [index]) if integer(index)? == 0 => Self::constant(Reply::Ok),
            ("select", _) => return Err(Error::UnknownDatabase),
            ("command", _) => Self::constant(Reply::Array(Vec::new())),
            ("client", [action, ..]) if matches!(&*keyword(action), "setname" | "setinfo") => {
                Self::constant(Reply::Ok)
            }
            ("config", [action, names @ ..]) if keyword(action) == "get" => {
                Self::constant(config(names))
            }
            _ => Self::Operation(operation::parse(name, args)?),
        })
    }

    fn constant(reply: Reply) -> Self {
        Self::Operation(Operation::Constant(reply))
    }
}

fn check_arity(name: &str, count: usize) -> Result<(), Error> {
    let is_valid = match name {
        "dbsize" | "discard" | "exec" | "multi" | "unwatch" => count == 0,
        "decr" | "echo" | "get" | "getdel" | "incr" | "keys" | "persist" | "pttl" | "select"
        | "strlen" | "ttl" | "type" => count == 1,
        "decrby" | "getset" | "incrby" | "setnx" => count == 2,
        "psetex" | "setex" => count == 3,
        "command" | "flushall" | "flushdb" | "hello" | "info" | "ping" | "quit" => true,
        "client" | "config" | "debug" | "del" | "delex" | "exists" | "mget" | "scan" | "unlink"
        | "watch" => count >= 1,
        "expire" | "expireat" | "mset" | "msetnx" | "pexpire" | "pexpireat" | "set" => count >= 2,
        _ => return Err(Error::UnknownCommand(name.into())),
    };
    if is_valid { Ok(()) } else { Err(Error::Arity(name.into())) }
}

fn hello(args: &[Bytes]) -> Result<Local, Error> {
    let version = match args {
        [] => return Ok(Local::Hello(None)),
        [version] => version,
        [version, option, _] if keyword(option) == "setname" => version,
        _ => return Err(Error::Syntax),
    };
    match integer(version)? {
        2 => Ok(Local::Hello(Some(Protocol::Resp2))),
        3 => Ok(Local::Hello(Some(Protocol::Resp3))),
        _ => Err(Error::UnknownProtocol),
    }
}

fn config(names: &[Bytes]) -> Reply {
    let settings =
        [("appendfsync", "always"), ("appendonly", "yes"), ("databases", "1"), ("save", "")];
    let found =
        settings.into_iter().filter(|(name, _)| names.iter().any(|word| keyword(word) == *name));
    Reply::Map(found.map(|(name, value)| (Reply::text(name), Reply::text(value))).collect())
}

fn scan(cursor: &[u8], options: &[Bytes]) -> Result<Local, Error> {
    let cursor = String::from_utf8_lossy(cursor).parse().map_err(|_| Error::InvalidCursor)?;
    let mut count = 10;
    let mut filter = WildMatch::new("*");
    for option in options.chunks(2) {
        let [name, value] = option else { return Err(Error::Syntax) };
        match &*keyword(name) {
            "count" => match usize::try_from(integer(value)?) {
                Ok(number @ 1..) => count = number,
                _ => return Err(Error::Syntax),
            },
            "match" => filter = pattern(value)?,
            "type" if keyword(value) == "string" => {}
            _ => return Err(Error::Syntax),
        }
    }
    Ok(Local::Scan { cursor, count, pattern: filter })
}

fn pattern(text: &[u8]) -> Result<WildMatch, Error> {
    match std::str::from_utf8(text) {
        Ok(text) if !text.contains(['[', '\\']) => Ok(WildMatch::new(text)),
        _ => Err(Error::UnsupportedPattern),
    }
}
